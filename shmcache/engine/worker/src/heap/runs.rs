//! A set of heap pages, as runs: best fit, neighbours joined.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

#[derive(Default)]
pub struct Runs {
    by_start: BTreeMap<u64, u64>,
    by_length: BTreeSet<(u64, u64)>,
    pages: u64,
}

impl Runs {
    /// Pages in all.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// The smallest run that has so many pages.
    pub fn best_fit(&self, pages: u64) -> Option<Range<u64>> {
        self.by_length.range((pages, 0)..).next().map(|&(length, start)| start..start + length)
    }

    /// All runs, the longest first.
    pub fn longest(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.by_length.iter().rev().map(|&(length, start)| start..start + length)
    }

    /// Take `pages` pages from the smallest run that has them.
    pub fn take(&mut self, pages: u64) -> Option<u64> {
        let Range { start, end } = self.best_fit(pages)?;
        self.remove(start, end - start);
        if end > start + pages {
            self.insert(start + pages, end - start - pages);
        }
        Some(start)
    }

    /// Take over all pages of another set.
    pub fn append(&mut self, other: &mut Runs) {
        for (start, pages) in std::mem::take(other).by_start {
            self.give(start, pages);
        }
    }

    /// Give `pages` pages back.
    pub fn give(&mut self, mut start: u64, mut pages: u64) {
        if pages == 0 {
            return;
        }
        if let Some((&before, &length)) = self.by_start.range(..start).next_back() {
            debug_assert!(before + length <= start, "page given back twice");
            if before + length == start {
                self.remove(before, length);
                start = before;
                pages += length;
            }
        }
        if let Some(&length) = self.by_start.get(&(start + pages)) {
            self.remove(start + pages, length);
            pages += length;
        }
        self.insert(start, pages);
    }

    /// Length of the run that ends at this page; 0: there is none.
    pub fn ending_at(&self, page: u64) -> u64 {
        let before = self.by_start.range(..page).next_back();
        before.map_or(0, |(&start, &length)| if start + length == page { length } else { 0 })
    }

    /// The run that has this page.
    pub fn around(&self, page: u64) -> Option<Range<u64>> {
        let (&first, &length) = self.by_start.range(..=page).next_back()?;
        (page < first + length).then_some(first..first + length)
    }

    /// The free ones of these pages, as starts and lengths.
    pub fn within(&self, pages: Range<u64>) -> Vec<(u64, u64)> {
        let runs = self.by_start.range(..pages.end).rev();
        runs.map(|(&start, &length)| (start.max(pages.start), (start + length).min(pages.end)))
            .map_while(|(start, end)| (start < end).then(|| (start, end - start)))
            .collect()
    }

    pub fn are_free(&self, start: u64, pages: u64) -> bool {
        self.around(start).is_some_and(|run| start + pages <= run.end)
    }

    /// Take just these pages. False if they are not all free.
    pub fn claim(&mut self, start: u64, pages: u64) -> bool {
        let Some(run) = self.around(start).filter(|run| start + pages <= run.end) else {
            return false;
        };
        self.remove(run.start, run.end - run.start);
        if start > run.start {
            self.insert(run.start, start - run.start);
        }
        if run.end > start + pages {
            self.insert(start + pages, run.end - start - pages);
        }
        true
    }

    fn insert(&mut self, start: u64, length: u64) {
        self.by_start.insert(start, length);
        self.by_length.insert((length, start));
        self.pages += length;
    }

    fn remove(&mut self, start: u64, length: u64) {
        self.by_start.remove(&start);
        self.by_length.remove(&(length, start));
        self.pages -= length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_join_and_the_best_fit_is_taken() {
        let mut runs = Runs::default();
        runs.give(0, 4);
        runs.give(10, 2);
        runs.give(4, 4);
        assert_eq!(runs.take(2), Some(10));
        assert_eq!(runs.take(8), Some(0));
        assert_eq!(runs.take(1), None);
        runs.give(3, 1);
        runs.give(5, 1);
        runs.give(4, 1);
        assert_eq!(runs.take(3), Some(3));
        assert_eq!(runs.pages(), 0);
    }

    #[test]
    fn pages_are_taken_out_of_the_middle() {
        let mut runs = Runs::default();
        runs.give(2, 8);
        assert!(!runs.claim(1, 2) && !runs.claim(9, 2) && !runs.claim(0, 1));
        assert!(runs.claim(4, 3));
        assert_eq!((runs.around(2), runs.around(9), runs.around(4)), (Some(2..4), Some(7..10), None));
        assert_eq!((runs.ending_at(4), runs.ending_at(10), runs.ending_at(9)), (2, 3, 0));
        assert!(runs.claim(2, 2) && runs.claim(7, 3));
        assert_eq!(runs.pages(), 0);
    }
}
