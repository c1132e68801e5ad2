//! A removed network stays removed, and its successor gets its own settings.
