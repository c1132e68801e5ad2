//! JSON form of messages.

use serde::Serializer;

/// Serialises the number of an enumeration value as a short name: `LEASE_STATE_ACTIVE` becomes `active`.
pub(crate) fn enumeration<S, E>(number: &i32, serializer: S) -> Result<S::Ok, S::Error>
where
    S: Serializer,
    E: TryFrom<i32> + ShortName,
{
    match E::try_from(*number) {
        Ok(value) => serializer.serialize_str(&value.short_name()),
        Err(_) => serializer.serialize_i32(*number),
    }
}

/// Short names of enumeration values: lower case, without the enumeration's prefix.
pub trait ShortName {
    /// Returns the short name of this value, such as `active`.
    fn short_name(&self) -> String;
}

macro_rules! short_names {
    ($($name:ident $prefix:literal),* $(,)?) => {
        $(impl ShortName for crate::v1::$name {
            fn short_name(&self) -> String {
                self.as_str_name().trim_start_matches($prefix).to_ascii_lowercase()
            }
        })*
    };
}

short_names! {
    AddressFamily "ADDRESS_FAMILY_",
    NodeState "NODE_STATE_",
    TokenRole "TOKEN_ROLE_",
    Role "ROLE_",
    EndpointState "ENDPOINT_STATE_",
    EndpointOwner "ENDPOINT_OWNER_",
    Runtime "RUNTIME_",
    LeaseState "LEASE_STATE_",
    BackendState "BACKEND_STATE_",
    PolicyMode "POLICY_MODE_",
    StepKind "STEP_KIND_",
    TaskState "TASK_STATE_",
    Standing "STANDING_",
    Outage "OUTAGE_",
    PathState "PATH_STATE_",
    Check "CHECK_",
    Level "LEVEL_",
    ObjectKind "OBJECT_KIND_",
    Voting "VOTING_",
    Encryption "ENCRYPTION_",
    Health "HEALTH_",
    SwitchStep "SWITCH_STEP_",
}
