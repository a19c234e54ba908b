//! A shard that executes commands, and is saved and loaded. The fuzz targets use it, too.

use fulmar_cluster::{HomeTable, RANGES_COUNT, RangeSet, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::rdb::{self, Damage as RdbDamage, Entry, Record};
use fulmar_commands::table::lookup;
use fulmar_engine::{Config, KeyHasher, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::snapshot::{Contents, Damage, Format, Occasion, Summary, encode_header};
use fulmar_shard::{Now, Placement, RangeOf, Shard, Single};

const SEEDS: [u64; 4] = [1, 2, 3, 4];
const FILE_ID: u64 = 7;

pub(crate) struct Store {
    shard: Shard,
    homes: HomeTable,
    pub(crate) now: Now,
    /// The snapshot that is being written.
    file: Vec<u8>,
}

fn placement(homes: &HomeTable) -> Placement<'_> {
    Placement {
        homes,
        hasher: KeyHasher::new(SEEDS),
        range_of: RangeOf::Tag,
    }
}

impl Store {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let mut config = Config::new(bytes_max, KeyHasher::new(SEEDS));
        (config.ranges_count, config.range_of) = (RANGES_COUNT, RangeOf::Tag.for_engine());
        config.databases_count = 2;
        Self {
            shard: Shard::new(ShardIndex(0), config, 1).expect("sane limits"),
            homes: HomeTable::even(1),
            now: Now {
                time: Time(1),
                unix_ms: 1_700_000_000_000,
            },
            file: Vec::new(),
        }
    }

    /// The reply to a command on keys, in RESP2.
    pub(crate) fn run(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let (mut reply, placement) = (Vec::new(), placement(&self.homes));
        let (spec, argv) = (lookup(args).expect("a command"), Argv { args, staged: &[] });
        let shards = &mut Single::new(&mut self.shard, None, &placement);
        execute(
            spec,
            &argv,
            &mut [],
            shards,
            self.now,
            &mut Encoder::new(&mut reply, RespVersion::Resp2),
        );
        reply
    }

    pub(crate) fn begin_saving(&mut self) {
        self.file = encode_header(FILE_ID, Format::Compressed);
        self.shard.begin_saving(FILE_ID, Format::Compressed);
    }

    /// Takes a step. True if the snapshot has caught up.
    pub(crate) fn save_some(&mut self) -> bool {
        (self
            .shard
            .save_some(true, self.now, |block| append(&mut self.file, block)))
        .expect("few writes")
    }

    pub(crate) fn finish_saving(&mut self) -> Vec<u8> {
        while !self.save_some() {}
        let stream = self
            .shard
            .finish_saving(self.now, |block| append(&mut self.file, block));
        self.shard.end_saving();
        let summary = Summary {
            flash: None,
            format: Format::Compressed,
            unix_ms: self.now.unix_ms.cast_unsigned(),
            occasion: Occasion::Stop,
            seeds: SEEDS,
            node: None,
            libraries: Vec::new(),
            streams: vec![stream],
        };
        [std::mem::take(&mut self.file), summary.seal(FILE_ID)].concat()
    }

    pub(crate) fn load(&mut self, file: Vec<u8>) -> Result<(), Damage> {
        let contents = Contents::open(Box::new(file))?;
        let (summary, mut block) = (&contents.summary, Vec::new());
        if summary.databases_count() > 2 {
            return Err(Damage::Foreign);
        }
        self.shard.begin_loading(summary);
        let mut load = || loop {
            for (mut blocks, stream) in contents.streams().zip(&summary.streams) {
                while blocks.next(&contents, &mut block)? {
                    let records = stream.place(&block, &placement(&self.homes));
                    self.shard.load(&records.ok_or(Damage::At(0))?, self.now);
                }
            }
            match self.shard.wanted_pass() {
                Some(pass) => self.shard.begin_pass(pass, summary, &RangeSet::EMPTY),
                None => return Ok(()),
            }
        };
        let loaded = load();
        self.shard
            .end_loading(loaded.is_ok().then_some(summary), self.now);
        loaded
    }

    /// Stores the keys of an RDB file in the first database. Returns the number of payloads, and of those refused.
    pub(crate) fn import(&mut self, mut file: &[u8]) -> Result<(usize, usize), RdbDamage> {
        let (mut entry, mut is_first, mut counts) = (Entry::default(), true, (0, 0));
        let bytes_count = file.len() as u64;
        rdb::read(&mut file, Some(bytes_count), &mut |record| {
            match record {
                Record::Key(next) => (entry, is_first) = (next.clone(), true),
                Record::Part(payload) => {
                    let option: &[u8] = if std::mem::take(&mut is_first) {
                        b"ABSTTL"
                    } else {
                        b"APPEND"
                    };
                    let deadline = entry.deadline.unwrap_or(0).to_string();
                    let reply =
                        self.run(&[b"RESTORE", &entry.key, deadline.as_bytes(), payload, option]);
                    counts = (counts.0 + 1, counts.1 + usize::from(reply != b"+OK\r\n"));
                }
                Record::Lacking(_) | Record::Library(_) | Record::StreamDatabase(_) => {}
            }
            Ok::<_, RdbDamage>(())
        })?;
        Ok(counts)
    }
}

fn append(file: &mut Vec<u8>, block: Vec<u8>) -> u64 {
    let offset = file.len() as u64;
    file.extend(block);
    offset
}
