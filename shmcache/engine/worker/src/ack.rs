//! The acknowledgements that a write asks for. The worker's Python decodes them from a request's options.

#[derive(Clone, Copy, Default)]
pub struct Ack {
    /// A number of replicas. A negative level is a name such as "quorum": `!level` is its index in `Progress::named`.
    pub level: i8,
    /// None: the instance's timeout.
    pub timeout_ms: Option<u32>,
}
