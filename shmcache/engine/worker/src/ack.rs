//! The acknowledgements that a write asks for. The worker's Python decodes them from a request's options.

pub const NAMES: [&str; 3] = ["quorum", "all", "standby"];

#[derive(Clone, Copy, Default)]
pub struct Ack {
    /// A number of replicas. A negative level is a name such as "quorum": `!level` is its index in `NAMES`.
    pub level: i8,
    /// None: the instance's timeout.
    pub timeout_ms: Option<u32>,
}

impl Ack {
    pub const STANDBY: i8 = !2;

    /// Of the control call `["wait", {"replicas": n, "timeout_ms": ms}]` as clients encode it. The worker's Python decodes other forms.
    pub fn of_wait_call(call: &[u8]) -> Option<Ack> {
        let (&replicas, rest) = call.strip_prefix(b"\x92\xa4wait\x82\xa8replicas")?.split_first()?;
        let mut rest = rest.strip_prefix(b"\xaatimeout_ms")?;
        let timeout_ms = Some(rmp::decode::read_int(&mut rest).ok()?);
        (u64::from(replicas) <= shm::acks::ROWS && rest.is_empty()).then_some(Ack {
            level: replicas as i8,
            timeout_ms,
        })
    }

    /// How many acknowledgements it needs while `replicas` count. A quorum is a majority of all copies, including the primary.
    pub fn needed(self, replicas: u32, has_standby: bool) -> u32 {
        match !self.level {
            ..0 => self.level as u32,
            0 => replicas.div_ceil(2),
            1 => replicas,
            _ => has_standby.into(),
        }
    }
}
