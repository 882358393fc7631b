//! The mappings of one process, which all its connections share. They outlive the connections: PHP opens one for each request.

use crate::layout::*;
use crate::reason::Reason;
use crate::view::{open_object, ClusterRule, Data, Object, View};
use reads::instance::Instance;
use reads::shards::Shards;
use shm::clock::boot_us;
use shm::forks;
use shm::memory::Pages;
use shm::reader::ShardReader;
use shm::served::ServedSlots;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Regions that no connection uses are unmapped when a process has more than this.
const REGIONS_KEPT: usize = 64;
/// A view that could not be mapped is tried again after this time: descriptors or memory may have been short.
const RETRY_US: u64 = 1_000_000;

/// By `forks::depth`. A child may have inherited its parent's lock in the locked state, so it never takes that one.
static PROCESSES: [Mutex<Vec<Arc<Region>>>; 16] = [const { Mutex::new(Vec::new()) }; 16];

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A view, mapped.
pub struct Mapped {
    pub serial: u64,
    pub instance: Instance,
    pub rule: Option<ClusterRule>,
    pub unread_bytes_max: usize,
    data: Data,
}

#[derive(Default)]
struct Latest {
    mapped: Option<Arc<Mapped>>,
    /// The view's serial, the reason, and when to try again.
    failure: Option<(u64, Reason, u64)>,
}

/// A gateway's permit region.
pub struct Region {
    pub pages: Pages,
    name: String,
    token: u64,
    /// Inodes tell objects apart only within one file system, and /dev/shm may have been mounted again.
    device: u64,
    latest: Mutex<Latest>,
}

fn regions() -> Result<MutexGuard<'static, Vec<Arc<Region>>>, Reason> {
    let own = forks::watch().then(|| PROCESSES.get(forks::depth() as usize)).flatten();
    own.map(lock).ok_or(Reason::Forked)
}

impl Region {
    pub fn of(ticket: &Ticket) -> Result<Arc<Region>, Reason> {
        let mut regions = regions()?;
        if let Some(known) = regions
            .iter()
            .find(|known| known.token == ticket.token && known.name == ticket.region)
        {
            return Ok(known.clone());
        }
        let object = open_object(ticket.region, false)?;
        let pages = Pages::new(object.as_fd())?;
        if pages.bytes() != REGION_BYTES || pages.word(MAGIC_AT) != MAGIC || pages.word(TOKEN) != ticket.token {
            return Err(Reason::OtherHost);
        } else if pages.word(CLOCKS) != own_clocks() {
            return Err(Reason::OtherClocks);
        }
        let is_full = regions.len() >= REGIONS_KEPT;
        regions.retain(|known| known.name != ticket.region && !(is_full && Arc::strong_count(known) == 1));
        let region = Arc::new(Region {
            pages,
            name: ticket.region.into(),
            token: ticket.token,
            device: object.metadata()?.dev(),
            latest: Mutex::default(),
        });
        regions.push(region.clone());
        Ok(region)
    }

    /// The view that has this serial.
    #[cold]
    pub fn mapped(&self, serial: u64) -> Result<Arc<Mapped>, Reason> {
        if serial % 2 == 1 {
            return Err(Reason::Changed);
        }
        // The lock of the process covers all `latest`, so that two threads do not map the same data twice.
        let regions = regions()?;
        match &*lock(&self.latest) {
            Latest {
                mapped: Some(mapped), ..
            } if mapped.serial == serial => return Ok(mapped.clone()),
            Latest {
                failure: Some((of, reason, until_us)),
                ..
            } if *of == serial && boot_us() < *until_us => return Err(*reason),
            _ => {}
        }
        let others = regions
            .iter()
            .map(|region| &**region)
            .filter(|region| region.device == self.device)
            .chain([self]);
        let known: Vec<_> = others.filter_map(|region| lock(&region.latest).mapped.clone()).collect();
        let result = self.view(serial).and_then(|view| map(serial, view, &known)).map(Arc::new);
        let mut latest = lock(&self.latest);
        match &result {
            Ok(mapped) => latest.mapped = Some(mapped.clone()),
            Err(reason) => latest.failure = Some((serial, *reason, boot_us() + RETRY_US)),
        }
        result
    }

    fn view(&self, serial: u64) -> Result<View, Reason> {
        let mut bytes = vec![0; self.pages.word(VIEW_BYTES).min(VIEW_BYTES_MAX) as usize];
        self.pages.read(VIEW, &mut bytes);
        match () {
            _ if self.pages.word(VIEW_SERIAL) != serial => Err(Reason::Changed),
            _ if bytes.is_empty() => Err(Reason::Suspended),
            _ => View::decode(&bytes).ok_or(Reason::Corrupt),
        }
    }
}

/// Data that one of the `known` views has, also of another gateway of the instance, are not mapped again.
fn map(serial: u64, view: View, known: &[Arc<Mapped>]) -> Result<Mapped, Reason> {
    let (memory, mut small) = (view.memory, Vec::<Arc<Pages>>::new());
    let mut pages = |object: &Object, at: u64| -> Result<Arc<Pages>, Reason> {
        let found = match small.iter().find(|pages| pages.inode() == object.inode) {
            Some(found) => found.clone(),
            None => Arc::new(Pages::new(object.open(false)?.as_fd())?),
        };
        small.push(found.clone());
        (at.is_multiple_of(8) && at < found.bytes())
            .then_some(found)
            .ok_or(Reason::Corrupt)
    };
    let guards = memory
        .guards
        .iter()
        .map(|(object, at, value)| Ok((pages(object, *at)?, *at, *value)));
    let guards = guards.collect::<Result<_, Reason>>()?;
    let lease = memory
        .lease
        .map(|object| pages(&object, shm::served::LEASE_UNTIL_AT))
        .transpose()?;
    let reader = match known.iter().find(|mapped| mapped.data == memory.data) {
        Some(mapped) => mapped.instance.reader.clone(),
        None => map_data(&memory.data)?,
    };
    Ok(Mapped {
        serial,
        instance: Instance { reader, guards, lease },
        rule: view.rule,
        unread_bytes_max: view.unread_bytes_max as usize,
        data: memory.data,
    })
}

fn map_data(data: &Data) -> Result<Shards, Reason> {
    let served = data
        .cluster
        .as_ref()
        .map(|object| ServedSlots::map(object.open(false)?.as_fd()))
        .transpose()?;
    let open = |[data, hints]: &[Object; 2]| {
        let (data, hints) = (data.open(false)?, hints.open(true)?);
        let mut shard = ShardReader::open(data.as_fd(), hints.as_fd()).map_err(|_| Reason::Unmappable)?;
        served.iter().for_each(|served| shard.set_served(served.clone()));
        Ok(shard)
    };
    Ok(Shards {
        shards: data.shards.iter().map(open).collect::<Result<_, Reason>>()?,
        slots: data.slots.as_slice().into(),
    })
}
