//! Divides the time of a slow request into its stages, for `top` and for the log.

use falconer_admin::top::{Slow, StageLatencies};
use falconer_core::shard::sampler::SlowRequest;
use falconer_core::shard::slow_clients::SlowClients;
use falconer_core::timing::QueueParts;

/// `to_wall` is the offset in ms from the server's monotonic clock to wall time.
pub(super) fn described(request: &SlowRequest, to_wall: i64) -> Slow {
    Slow {
        at_ms: (request.came_us / 1000) as i64 + to_wall,
        us: request.left_us - request.came_us,
        cpu_us: request.work / 1000,
        address: request.address.to_canonical().to_string(),
        session: format!("0x{:x}", request.session),
        operation: request.operation.name().into(),
        is_write: request.operation.is_write(),
        path: request.path.clone(),
        stages: stages(request),
    }
}

/// Returns `None` for a write without a timed batch, such as a `sync`.
fn stages(request: &SlowRequest) -> Option<StageLatencies> {
    let send = request.left_us - request.turn_us;
    let Some(batch) = request.batch else {
        return (!request.operation.is_write()).then(|| StageLatencies {
            queue: request.turn_us - request.came_us,
            send,
            ..StageLatencies::default()
        });
    };
    let (log, quorum) = batch.log_and_quorum_us();
    let queue = batch.ordered_us.saturating_sub(request.came_us);
    let parts = QueueParts::of(queue, request.admission_us, batch.log_wait_us);
    Some(StageLatencies {
        queue,
        admission: parts.admission_us,
        leader: parts.leader_us,
        log_wait: parts.log_wait_us,
        log,
        quorum,
        apply: request.turn_us.saturating_sub(batch.committed_us),
        send,
    })
}

pub(super) fn log(found: SlowClients) {
    let ms = |us: u64| us / 1000;
    for client in found.clients {
        let request = described(&client.slowest, 0);
        let of_write = request.stages.filter(|_| request.is_write);
        let of_read = request.stages.filter(|_| !request.is_write);
        tracing::info!(
            operation = %request.operation,
            path = Some(request.path).filter(|path| !path.is_empty()),
            bytes = client.bytes,
            identity = Some(client.identity).filter(|identity| !identity.is_empty()),
            address = %request.address,
            session = %request.session,
            total_ms = ms(request.us),
            queue_ms = of_read.map(|stages| ms(stages.queue)),
            admission_ms = of_write.map(|stages| ms(stages.admission)),
            leader_ms = of_write.map(|stages| ms(stages.leader)),
            log_wait_ms = of_write.map(|stages| ms(stages.log_wait)),
            log_ms = of_write.map(|stages| ms(stages.log)),
            quorum_ms = of_write.map(|stages| ms(stages.quorum)),
            apply_ms = of_write.map(|stages| ms(stages.apply)),
            send_ms = request.stages.map(|stages| ms(stages.send)),
            count = client.count,
            "slow request"
        );
    }
    if found.omitted > 0 {
        tracing::info!(
            count = found.omitted,
            "further slow requests are not logged"
        );
    }
}
