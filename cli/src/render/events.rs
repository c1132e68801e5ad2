//! `pontoon events`.

use pontoon_proto::v1::{Event, EventFilter, Level, StreamEventsResponse};
use pontoon_proto::{one_line, short_name};

use super::{Listing, time};
use crate::args::EVENTS;

/// Formats one part of the stream of events.
pub(crate) fn list(events: &[Event]) -> Listing {
    let rows = events.iter().cloned().map(|event| {
        let Event { time_ms, level, text, r#type, action, node, network, container, service, .. } = event;
        [time(time_ms), short_name::<Level>(level), text, r#type, action, node, network, container, service]
    });

    let texts = events.iter().map(|event| one_line(&event.text));
    Listing::new(EVENTS, rows, texts).with_text(events.iter().map(line).collect())
}

/// Formats an event. The columns have fixed widths, because further events may follow.
pub(crate) fn line(event: &Event) -> String {
    format!("{}  {:7}  {}\n", time(event.time_ms), short_name::<Level>(event.level), one_line(&event.text))
}

/// Formats the limits of an answer that concern the time after `since_ms`. `None`: the answer continues a stream.
pub(crate) fn notes(answer: &StreamEventsResponse, since_ms: Option<u64>) -> String {
    let StreamEventsResponse { known_since_ms, all_known_since_ms, omitted, .. } = *answer;
    let mut text = String::new();

    if since_ms.is_some_and(|since| since < all_known_since_ms) {
        text += &format!("note: events are known since {}", time(known_since_ms));
        // The note shows whole seconds.
        if all_known_since_ms / 1000 > known_since_ms / 1000 {
            text += &format!("; the paths and repairs of some nodes only since {}", time(all_known_since_ms));
        }
        text.push('\n');
    }

    if omitted > 0 {
        text += &format!("note: older events are not shown ({omitted}): raise --limit, or use --filter\n");
    }
    text
}

/// Formats the hint for an empty answer: a misspelt name looks like a quiet time.
pub(crate) fn unmatched(filter: &EventFilter) -> String {
    let EventFilter { nodes, networks, services, containers, .. } = filter;
    let lists = [
        (nodes, "pontoon node ls"),
        (networks, "pontoon network ls"),
        (services, "pontoon service ls"),
        (containers, "pontoon ps --all"),
    ];

    let mut text = String::new();
    for (names, list) in lists {
        if !names.is_empty() {
            text += &format!("note: no event matches {}; use a whole name of {list}\n", one_line(&names.join(", ")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_answer_says_where_the_names_of_its_filters_are() {
        let filter = EventFilter { containers: vec!["db".into()], levels: vec!["ok".into()], ..Default::default() };
        assert_eq!(unmatched(&filter), "note: no event matches db; use a whole name of pontoon ps --all\n");
    }

    #[test]
    fn the_begin_of_the_history_is_named_if_the_user_asks_for_more() {
        let answer = StreamEventsResponse { known_since_ms: 1000, all_known_since_ms: 2000, ..Default::default() };
        let expected = "note: events are known since 1970-01-01T00:00:01Z; the paths and repairs of some nodes only \
                        since 1970-01-01T00:00:02Z\n";
        assert_eq!([Some(1999), Some(2000), None].map(|since| notes(&answer, since)), [expected, "", ""]);
        assert!(notes(&StreamEventsResponse { omitted: 3, ..answer }, None).contains("(3): raise --limit"));
    }
}
