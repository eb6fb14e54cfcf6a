//! `detcd archive-now`: has a member store a base, and waits until it is restorable.

use futures_util::stream::{self, StreamExt as _};

pub use crate::config::arguments::ArchiveNow;
use crate::grpc::archive::{STORE_BASE, StoreBaseResponse};
use crate::os::blocking::Blocking;

/// Runs the command. Returns its output, or a one-line error.
pub fn archive_now(args: &ArchiveNow) -> Result<String, String> {
    let blocking = Blocking::new()?;
    let client = blocking.run(args.client.resolve(&blocking.host)?.connect_any())?;
    let mut last = StoreBaseResponse::default();
    let call = async {
        let mut responses = client.stream_at(STORE_BASE, stream::iter([Vec::new()]).boxed()).await?;
        while let Some(response) = responses.next().await? {
            last = response;
        }
        Ok::<(), String>(())
    };
    blocking.run(async { blocking.host.within(args.timeout, call).await }).transpose()?;
    let StoreBaseResponse { revision, error } = last;
    match (revision, error.is_empty()) {
        (0, true) => Err("timed out waiting for the base; raise --timeout".into()),
        (0, false) => Err(format!("timed out waiting for the base; the last error was: {error}")),
        (_, true) => Ok(format!("revision {revision} is restorable: its base is stored, and was read back\n")),
        (_, false) => Ok(format!(
            "revision {revision} is restorable: its base is stored\n\
             warning: it is unverified, because the member cannot read it; run `detcd verify`: {error}\n"
        )),
    }
}
