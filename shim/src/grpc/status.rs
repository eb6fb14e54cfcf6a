//! Converts etcd errors to gRPC statuses.

use detcd_core::api::Status;
use detcd_core::state_machine::ReadError;
use detcd_wire::grpc;

/// Returns the gRPC status for an etcd error, with etcd's code and exact message.
pub fn to_grpc(status: Status) -> grpc::Status {
    grpc::Status::new(grpc::Code::ALL[status.code() as usize], status.message())
}

/// Like [`to_grpc`], with the key of a value that cannot be read.
pub fn of_read(error: ReadError) -> grpc::Status {
    let status = error.status();
    let ReadError::Unreadable(value) = error else { return to_grpc(status) };
    let key = value.key.escape_ascii();
    let message = format!("{}: key \"{key}\" at revision {}", status.message(), value.at.revision);
    grpc::Status::new(grpc::Code::ALL[status.code() as usize], message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_keeps_its_number_and_its_text() {
        assert!(!Status::ALL.is_empty());
        for status in Status::ALL {
            let grpc = to_grpc(*status);
            assert_eq!(grpc.code as i32, status.code() as i32, "{status:?}");
            assert_eq!(grpc.message, status.message());
            // In etcd, too, the errors about deadlines, locks, elections and passwords have no `etcdserver: ` prefix.
            let bare = [
                "context deadline exceeded",
                "there is no connection available",
                "mutex: ",
                "auth: ",
                "bcrypt: ",
                "election: ",
                "\"leader\" field must be provided",
            ];
            let known = bare.iter().any(|start| grpc.message.starts_with(start));
            assert!(known || grpc.message.starts_with("etcdserver: "), "{status:?}");
        }
    }
}
