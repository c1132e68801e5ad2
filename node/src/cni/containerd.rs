//! A reading client for three calls of containerd's gRPC API. The messages have only the fields that the daemon needs.

use std::env;
use std::path::PathBuf;

use futures::future::try_join_all;
use hyper_util::rt::TokioIo;
use pontoon_store::model::object::Labels;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::image::{self, Manifest};

/// Path of the socket, unless `CONTAINERD_ADDRESS` has another path. `ctr` and nerdctl read the same variable.
const DEFAULT_SOCKET: &str = "/run/containerd/containerd.sock";

const GET_CONTAINER: &str = "/containerd.services.containers.v1.Containers/Get";
const GET_IMAGE: &str = "/containerd.services.images.v1.Images/Get";
const READ_CONTENT: &str = "/containerd.services.content.v1.Content/Read";

/// Maximum size of an answer, in bytes. Registries have this limit for a manifest.
const MAX_ANSWER_BYTES: usize = 4 << 20;
/// Maximum number of manifests of an image. An image has two manifests for each platform.
const MAX_MANIFESTS: usize = 128;
/// Maximum length of the name of a namespace in containerd.
const MAX_NAMESPACE: usize = 76;

/// Request of each call: the id of a container, the name of an image, or a digest.
#[derive(Clone, PartialEq, Message)]
struct Lookup {
    #[prost(string, tag = "1")]
    key: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerAnswer {
    #[prost(message, required, tag = "1")]
    container: Container,
}

/// Record of a container.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Container {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    /// Labels of the user and of the image.
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) labels: Labels,
    /// Name of the image; empty with `--rootfs`.
    #[prost(string, tag = "3")]
    pub(super) image: String,
    #[prost(message, optional, tag = "5")]
    pub(super) spec: Option<Spec>,
    #[prost(message, required, tag = "8")]
    pub(super) created_at: RecordTime,
}

/// Settings for the OCI runtime.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Spec {
    /// JSON.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

/// Time since the Unix epoch.
#[derive(Clone, PartialEq, PartialOrd, Message)]
pub(super) struct RecordTime {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

#[derive(Clone, PartialEq, Message)]
struct ImageAnswer {
    #[prost(message, required, tag = "1")]
    image: ImageRecord,
}

#[derive(Clone, PartialEq, Message)]
struct ImageRecord {
    #[prost(btree_map = "string, string", tag = "2")]
    labels: Labels,
    #[prost(message, required, tag = "3")]
    target: Descriptor,
    #[prost(message, required, tag = "8")]
    updated_at: RecordTime,
}

#[derive(Clone, PartialEq, Message)]
struct Descriptor {
    #[prost(string, tag = "2")]
    digest: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContentPart {
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// Connection to a namespace of containerd.
pub(super) struct Namespace {
    channel: Channel,
    name: String,
}

impl Namespace {
    /// Finds the container with CNI's id `NAMESPACE-ID`. Returns `None` if no containerd listens or has the container.
    pub(super) async fn find(cni_id: &str) -> Result<Option<(Self, Container)>, Status> {
        let Some(channel) = Self::connect().await else { return Ok(None) };
        Self::find_at(&channel, cni_id).await
    }

    /// Returns `None` if no containerd listens.
    pub(super) async fn connect() -> Option<Channel> {
        let path = env::var_os("CONTAINERD_ADDRESS").map_or_else(|| DEFAULT_SOCKET.into(), PathBuf::from);
        let connector = service_fn(move |_| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        Endpoint::from_static("http://containerd").connect_with_connector(connector).await.ok()
    }

    /// As [`Self::find`], on an open connection.
    pub(super) async fn find_at(channel: &Channel, cni_id: &str) -> Result<Option<(Self, Container)>, Status> {
        // Both parts of the id may have hyphens.
        let mut lookups = Vec::new();
        for (at, _) in cni_id.match_indices('-').filter(|(at, _)| (1..=MAX_NAMESPACE).contains(at)) {
            let namespace = Self { channel: channel.clone(), name: cni_id[..at].to_owned() };
            lookups.push(namespace.with_container(&cni_id[at + 1..]));
        }

        let mut found: Vec<_> = try_join_all(lookups).await?.into_iter().flatten().collect();
        if found.len() > 1 {
            return Err(Status::failed_precondition("the id fits containers of several namespaces"));
        }
        Ok(found.pop())
    }

    async fn with_container(self, id: &str) -> Result<Option<(Self, Container)>, Status> {
        let mut answers: Vec<ContainerAnswer> = self.call(GET_CONTAINER, id).await?;
        Ok(answers.pop().map(|answer| (self, answer.container)))
    }

    /// Returns the labels that a container shares with its image. The record names no platform, so each platform counts.
    pub(super) async fn inherited_labels(&self, container: &Container) -> Result<Labels, Status> {
        if container.image.is_empty() {
            return Ok(Labels::new());
        }

        // The record has only the image's name, and a pull can give the name to another image.
        let mut answers: Vec<ImageAnswer> = self.call(GET_IMAGE, &container.image).await?;
        let record = answers.pop().map(|answer| answer.image).filter(|image| image.updated_at <= container.created_at);
        let record = record.ok_or_else(|| Status::not_found("the image was removed or pulled again"))?;

        let is_shared = |(key, value): &(String, String)| container.labels.get(key) == Some(value);
        let mut inherited: Labels = record.labels.into_iter().filter(is_shared).collect();
        let mut has_config = false;
        for digest in self.configs(record.target.digest).await? {
            let Some(config) = self.content(&digest).await? else { continue };
            inherited.extend(image::labels(&config).map_err(malformed)?.into_iter().filter(is_shared));
            has_config = true;
        }

        has_config.then_some(inherited).ok_or_else(|| Status::not_found("the image has no configuration"))
    }

    /// Returns the digests of the configurations below an index or a manifest.
    async fn configs(&self, root: String) -> Result<Vec<String>, Status> {
        let mut pending = vec![root];
        let mut configs = Vec::new();

        for _ in 0..MAX_MANIFESTS {
            let Some(digest) = pending.pop() else { return Ok(configs) };
            // A pull fetches only the host's platform.
            let Some(content) = self.content(&digest).await? else { continue };

            let manifest = Manifest::parse(&content).map_err(malformed)?;
            pending.extend(manifest.manifests);
            configs.extend(manifest.configs);
            if pending.len() + configs.len() > MAX_MANIFESTS {
                break;
            }
        }
        Err(Status::out_of_range("the image has too many manifests"))
    }

    async fn content(&self, digest: &str) -> Result<Option<Vec<u8>>, Status> {
        let parts: Vec<ContentPart> = self.call(READ_CONTENT, digest).await?;
        Ok((!parts.is_empty()).then(|| parts.into_iter().flat_map(|part| part.data).collect()))
    }

    /// Returns the messages of an answer, and no message for a missing object.
    async fn call<T: Message + Default + 'static>(&self, method: &'static str, key: &str) -> Result<Vec<T>, Status> {
        let mut request = Request::new(Lookup { key: key.to_owned() });
        let Ok(name) = self.name.parse() else { return Ok(Vec::new()) };
        request.metadata_mut().insert("containerd-namespace", name);

        match receive(self.channel.clone(), method, request).await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(Vec::new()),
            answer => answer,
        }
    }
}

/// Sends a request. On the wire, a single answer is a stream with one message.
async fn receive<T: Message + Default + 'static>(
    channel: Channel,
    method: &'static str,
    request: Request<Lookup>,
) -> Result<Vec<T>, Status> {
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<Lookup, T>::default();
    let mut stream = client.server_streaming(request, PathAndQuery::from_static(method), codec).await?.into_inner();

    let mut messages = Vec::new();
    let mut size = 0;
    while let Some(message) = stream.message().await? {
        size += message.encoded_len();
        if size > MAX_ANSWER_BYTES {
            return Err(Status::out_of_range("containerd's answer is too long"));
        }
        messages.push(message);
    }
    Ok(messages)
}

fn malformed(error: serde_json::Error) -> Status {
    Status::data_loss(format!("the image is malformed: {error}"))
}
