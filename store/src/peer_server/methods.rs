//! The methods that one daemon calls on another through [`StoreSlot::call`](super::StoreSlot::call).

use pontoon_proto::v1;
use prost::Message;

/// Request of a method. inquiry.proto describes the methods.
pub trait NodeMethod: Message + Default {
    /// Name of the method on the wire.
    const NAME: &str;
    /// Answer of the method.
    type Response: Message + Default;
}

impl NodeMethod for v1::DescribeContainersRequest {
    const NAME: &str = "DescribeContainers";
    type Response = v1::DescribeContainersResponse;
}

impl NodeMethod for v1::ListRivalsRequest {
    const NAME: &str = "ListRivals";
    type Response = v1::ListRivalsResponse;
}

impl NodeMethod for v1::ListTakeoversRequest {
    const NAME: &str = "ListTakeovers";
    type Response = v1::ListTakeoversResponse;
}

impl NodeMethod for v1::ListEgressDropsRequest {
    const NAME: &str = "ListEgressDrops";
    type Response = v1::ListEgressDropsResponse;
}

impl NodeMethod for v1::JudgeEgressRequest {
    const NAME: &str = "JudgeEgress";
    type Response = v1::JudgeEgressResponse;
}

impl NodeMethod for v1::TestTransferRequest {
    const NAME: &str = "TestTransfer";
    type Response = v1::TestTransferResponse;
}

impl NodeMethod for v1::RepeatLookupRequest {
    const NAME: &str = "RepeatLookup";
    type Response = v1::RepeatLookupResponse;
}
