//! `pontoon events`.

use pontoon_proto::v1::event_service_client::EventServiceClient;
use pontoon_proto::v1::{EventFilter, StreamEventsRequest};

use crate::args::EventsArgs;
use crate::failure::Failure;
use crate::output::{Output, stderr};
use crate::render::events;
use crate::session::{Kind, MAX_ANSWER_BYTES, Session};

pub(super) async fn run(args: &EventsArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let EventsArgs { limit, follow, local, .. } = *args;
    let request = StreamEventsRequest { filter: Some(filter(args)), limit, follow, local };
    let mut client = EventServiceClient::new(session.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    let mut answers = session.call(Kind::READ, "asking the hosts", client.stream_events(request)).await?;

    // Only the first answer needs a note on the start of the history.
    let mut since = Some(args.since.unwrap_or_default());
    while !output.closed()
        && let Some(answer) = session.next(&mut answers).await?
    {
        if output.is_text() {
            output.rows(&args.list, &events::list(&answer.events))?;
            if since.is_some() && answer.events.is_empty() {
                stderr(&events::unmatched(&filter(args)));
            }
            stderr(&events::notes(&answer, since.take()));
        } else {
            output.one_of_many(&answer, String::new)?;
        }
        output.warnings(&answer.warnings);
    }
    Ok(())
}

fn filter(args: &EventsArgs) -> EventFilter {
    let values = |key: &str| {
        args.list.filters.iter().filter(|filter| filter.key == key).map(|filter| filter.value.clone()).collect()
    };
    EventFilter {
        since_ms: args.since.unwrap_or_default(),
        until_ms: args.until.unwrap_or_default(),
        types: values("type"),
        actions: values("event"),
        levels: values("level"),
        nodes: values("node"),
        networks: values("network"),
        containers: values("container"),
        services: values("service"),
    }
}
