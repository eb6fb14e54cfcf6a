//! Drills of the flags that choose a member's addresses (contract, section 4).

// `client_urls` requires: 4 Client URLs
// `source_address` requires: 4 --feature-gates

use super::cluster::{Members, check_equal, machines};
use crate::drills::{Drill, DrillResult};
use crate::flags::peer_url;
use crate::host::tcp::{CLIENT_PORT, PEER_PORT};
use crate::host::world::address;

/// With the gate `SetMemberLocalAddr`, a member dials from its advertised address.
pub(super) async fn source_address(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine, peer] = machines();
    let own = address(machine, 0);
    let urls = [format!("http://127.0.0.1:{PEER_PORT}"), format!("http://{own}:{PEER_PORT}")];
    let advertised = format!("--initial-advertise-peer-urls={}", urls.join(","));
    let listed = format!("{machine}={},{machine}={},{peer}={}", urls[0], urls[1], peer_url(&members.world, peer));
    for is_on in [true, false] {
        members.spawn(
            machine,
            &format!("{advertised} --initial-cluster={listed} --feature-gates=SetMemberLocalAddr={is_on}"),
        );
        members.wait("a member does not dial its peer", || members.probes().dials > 0).await?;
        let probes = std::mem::take(&mut *members.probes());
        check_equal("the source of peer connections", probes.binds, vec![own; if is_on { probes.dials } else { 0 }])?;
    }
    Ok(())
}

/// A member's HTTP URLs serve gRPC, too.
pub(super) async fn client_urls(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let [machine] = machines();
    let urls = format!("--listen-client-urls=http://0.0.0.0:1 --listen-client-http-urls=http://0.0.0.0:{CLIENT_PORT}");
    members.start(machine, &urls).await?;
    Ok(members.client(machine).await?.put("k", "", None).await.map(drop)?)
}
