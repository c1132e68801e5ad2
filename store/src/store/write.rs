//! Way of a write: from the request on any node to the leader's log.

pub(super) mod forward;
pub(super) mod propose;
pub(super) mod sequence;
pub(super) mod watermark;

/// State of the writes of a node.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) forwarder: forward::Forwarder,
    pub(super) watermark: watermark::Watermark,
}
