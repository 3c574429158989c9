//! Keeps the readiness gate in step with the member's condition.

use kvorum_runtime::MemberHandle;
use kvorum_transport::ReadinessGate;
use tracing::info;

/// Opens the gate, and from then on diverts gRPC clients whenever the member cannot serve them.
pub(crate) fn open_gate(gate: ReadinessGate, member: &MemberHandle) {
    let mut condition = member.subscribe_to_condition();
    gate.open(condition.borrow_and_update().diverts_clients());
    tokio::spawn(async move {
        while condition.changed().await.is_ok() {
            let diverts = condition.borrow_and_update().diverts_clients();
            match (gate.open(diverts), diverts) {
                (true, true) => info!("sending gRPC clients to the other members"),
                (true, false) => info!("accepting gRPC clients"),
                (false, _) => {}
            }
        }
    });
}
