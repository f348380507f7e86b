use pyo3::exceptions::PyValueError;
use siphasher::sip::SipHasher13;

use super::*;
use crate::history::medium::Row;
use crate::history::memory::Memory;

const OPEN_FILES: usize = 32;

struct Scratch(Directory);

impl Scratch {
    fn new(name: &str, table_bytes: usize, cache_bytes: u64) -> Scratch {
        Python::initialize();
        let path = std::env::temp_dir().join(format!("riverbus-trees-{name}-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        Scratch(Directory { table_bytes, ..Directory::new(path, cache_bytes, OPEN_FILES) })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0.path).unwrap();
    }
}

fn draw(seed: usize) -> usize {
    SipHasher13::new().hash(&seed.to_be_bytes()) as usize
}

fn key(number: usize, width: usize) -> Slice {
    format!("{number:0width$}").into()
}

/// The keys are odd numbers, and the values don't compress.
fn rows(count: usize, width: usize, value_bytes_max: usize) -> Vec<Row> {
    let value = |at: usize| (at << 20..).flat_map(|seed| draw(seed).to_be_bytes()).take(draw(at) % value_bytes_max);
    (0..count).map(|at| (key(2 * at + 1, width), value(at).collect::<Vec<_>>().into())).collect()
}

fn written(medium: &dyn Medium, id: u64, kind: Kind, rows: &[Row]) -> Box<dyn SortedMap> {
    medium.write(id, kind, Box::new(|put| rows.iter().try_for_each(|(key, value)| put(key, value)))).unwrap();
    medium.open(id).unwrap()
}

fn all(rows: impl Iterator<Item = PyResult<Row>>) -> Vec<Row> {
    rows.map(Result::unwrap).collect()
}

#[test]
fn files_answer_as_their_stand_in() {
    // Long keys give an index of many partitions, and many keys such a filter.
    let shapes = [(0, 5, 1), (1, 5, 1), (400, 250, 2000), (8000, 5, 9), (20, 5, 70_000)];
    for (kind, (count, width, value_bytes)) in itertools::iproduct!([Kind::Layer, Kind::Segment], shapes) {
        let (scratch, rows) = (Scratch::new("same", 200_000, 1 << 20), rows(count, width, value_bytes));
        let [real, model] = [&scratch.0 as &dyn Medium, &Memory::default()].map(|it| written(it, 1, kind, &rows));
        real.verify(&Progress::default()).unwrap();
        assert_eq!(all(real.range(b"", b"z")), rows);
        for at in (0..2 * count + 2).step_by(if count > 1000 { 41 } else { 1 }) {
            let (first, last) = (key(at, width), key((at + draw(at) % 40).saturating_sub(4), width));
            assert_eq!(real.get(&first).unwrap(), model.get(&first).unwrap());
            assert_eq!(all(real.range(&first, &last)), all(model.range(&first, &last)));
            assert_eq!(all(real.range(&first, &last).rev()), all(model.range(&first, &last).rev()));
            assert_eq!(all(real.range(b"", &first).rev().take(2)), all(model.range(b"", &first).rev().take(2)));
        }
    }
}

/// Each read is right or names the file, and opening or verifying fails.
fn assert_found(directory: &Directory, rows: &[Row], file: &Path) {
    let check = |error: PyErr| {
        let text = error.to_string();
        assert!(text.starts_with(&format!("HistoryDamaged: cannot read {}: ", file.display())), "{text}");
    };
    let tree = match directory.open(1) {
        Ok(tree) => tree,
        Err(error) => return check(error),
    };
    let compare = |found: Rows, expected: &mut dyn Iterator<Item = &Row>| {
        for row in found {
            match row {
                Ok(row) => assert_eq!(Some(&row), expected.next()),
                Err(error) => return check(error),
            }
        }
        assert_eq!(expected.next(), None);
    };
    compare(tree.range(b"", b"z"), &mut rows.iter());
    compare(Box::new(tree.range(b"", b"z").rev()), &mut rows.iter().rev());
    for (key, value) in rows.iter().step_by(7) {
        tree.get(key).map_or_else(check, |found| assert_eq!(found.as_ref(), Some(value)));
    }
    check(tree.verify(&Progress::default()).unwrap_err());
}

#[test]
fn all_damage_is_found_and_named() {
    // With such keys, the index and the filter lie before the tail.
    let (scratch, rows) = (Scratch::new("damage", 20_000, 1 << 20), rows(24, 1000, 50));
    let directory = &scratch.0;
    written(directory, 1, Kind::Layer, &rows);
    written(directory, 2, Kind::Layer, &rows);
    let files = list(&directory.path_of(1)).unwrap();
    assert_eq!(files.len(), 3);
    for file in &files {
        let sound = fs::read(file).unwrap();
        let with = |change: &dyn Fn(&mut Vec<u8>)| {
            let mut data = sound.clone();
            change(&mut data);
            let mut open = File::options().write(true).open(file).unwrap();
            io::Write::write_all(&mut open, &data).and_then(|()| open.set_len(data.len() as u64)).unwrap();
            assert_found(directory, &rows, file);
        };
        for at in (0..sound.len()).filter(|at| at % 23 == 0 || at + 300 > sound.len()) {
            with(&|data| data[at] ^= 1 << (draw(at) % 8));
        }
        for at in (0..sound.len() - 8).step_by(512) {
            with(&|data| data[at..sound.len().min(at + 512)].fill(0));
            with(&|data| data.truncate(at));
        }
        with(&|data| data.push(0));
        for other in files.iter().filter(|other| *other != file).chain(&list(&directory.path_of(2)).unwrap()) {
            with(&|data| *data = fs::read(other).unwrap());
        }
        fs::remove_file(file).unwrap();
        assert_found(directory, &rows, file);
        fs::write(file, sound).unwrap();
    }
    directory.open(1).unwrap().verify(&Progress::default()).unwrap();
}

#[test]
fn an_unfinished_tree_does_not_open_and_a_failed_one_is_gone() {
    let scratch = Scratch::new("unfinished", 1, 0);
    let fill: Fill = Box::new(|put| {
        put(b"a", b"fills a table")?;
        assert!(scratch.0.open(1).is_err());
        assert_eq!(scratch.0.ids()?, [1]);
        Err(PyValueError::new_err("no more"))
    });
    assert!(scratch.0.write(1, Kind::Layer, fill).is_err());
    assert!(scratch.0.ids().unwrap().is_empty());
}

#[test]
fn the_longest_names_leave_a_small_index_in_memory() {
    let scratch = Scratch::new("long", TABLE_BYTES, 0);
    let (rows, loaded) = (rows(300, 16 << 10, 9), &scratch.0.caches.loaded);
    let tree = written(&scratch.0, 1, Kind::Layer, &rows);
    assert_eq!(loaded.weight(), 0);
    assert_eq!(all(tree.range(b"", b"z")), rows);
    assert!((1..64 << 10).contains(&loaded.weight()), "{}", loaded.weight());
    drop(tree);
    assert_eq!(loaded.weight(), 0);
}

#[test]
fn absent_keys_are_answered_from_memory_even_after_a_long_scan() {
    let scratch = Scratch::new("absent", TABLE_BYTES, 4 << 20);
    let layer = written(&scratch.0, 1, Kind::Layer, &rows(2000, 5, 100));
    let long: Vec<Row> = (0..3000).map(|at| (key(at, 5), vec![0; 4096].into())).collect();
    let segment = written(&scratch.0, 2, Kind::Segment, &long);
    assert_eq!(layer.get(&key(2, 5)).unwrap(), None);
    assert_eq!(segment.range(b"", b"z").count(), long.len());
    fs::write(table_path(&scratch.0.path_of(1), 0), b"").unwrap(); // so each read of the file fails
    let reads = (0..2000).filter(|at| layer.get(&key(2 * at, 5)).is_err()).count();
    assert!((1..40).contains(&reads), "{reads}");
}
