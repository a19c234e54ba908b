use fulmar_cluster::ShardIndex;
use fulmar_engine::{Config, Expiry, KeyHasher, Time};

use super::{Figure, Findings, Touch};
use crate::{Content, Now, Random, Shard};

struct Surveyed {
    shard: Shard,
    limit_bytes: usize,
    now: Now,
    findings: Findings,
}

impl Surveyed {
    fn new(limit_bytes: usize) -> Self {
        let config = Config::new(limit_bytes, KeyHasher::new([1, 2, 3, 4]));
        let mut shard = Shard::new(ShardIndex(0), config, 7).expect("address space");
        shard.begin_survey(b":{}");
        let mut surveyed = Self {
            shard,
            limit_bytes,
            now: Now {
                time: Time(1),
                unix_ms: 0,
            },
            findings: Findings::default(),
        };
        surveyed.wait(2);
        surveyed
    }

    fn set(&mut self, key: &str, bytes_count: usize) {
        let key = self.shard.cache.key(key.as_bytes());
        (self.shard.store(
            None,
            &key,
            Content::Bytes(&vec![0; bytes_count]),
            Expiry::Never,
            self.now,
        ))
        .expect("it fits");
    }

    fn get(&mut self, key: &str) -> bool {
        let (shard, key) = (&mut self.shard, key.as_bytes());
        let key = shard.cache.key(key);
        let is_hit = shard.cache.get(&key, self.now.time).is_some();
        shard.survey.note(
            if is_hit { Touch::Hit } else { Touch::Miss },
            &key,
            &shard.cache,
            self.now.time,
        );
        is_hit
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..10 * seconds {
            self.now.time.0 += 100;
            if let Some(findings) = self.shard.continue_survey(self.limit_bytes, self.now) {
                self.findings = findings;
            }
        }
    }

    fn figures(&self, figure: Figure) -> Vec<(String, f64)> {
        let all = self
            .findings
            .prefixes
            .iter()
            .filter(|one| one.1[figure as usize] > 0.0);
        let mut all: Vec<_> = all
            .map(|(glob, figures)| {
                (
                    String::from_utf8_lossy(glob).into_owned(),
                    figures[figure as usize],
                )
            })
            .collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        all
    }
}

fn name(random: &mut Random) -> String {
    (0..7)
        .map(|_| char::from(b'g' + random.next().to_le_bytes()[0] % 20))
        .collect()
}

#[test]
fn parts_that_vary_are_collapsed_and_few_keys_are_counted_exactly() {
    let (mut surveyed, mut random) = (Surveyed::new(16 << 20), Random(1));
    for number in 0..300 {
        let (name, id) = (name(&mut random), random.next());
        for key in [
            format!("user:{name}:cart"),
            format!("user:admins:{number}"),
            format!("{{v2:{id:016x}}}a*"),
            format!("page{}", number + 100),
        ] {
            surveyed.set(&key, 1);
        }
    }
    surveyed.set("config:site", 1);
    surveyed.wait(5);
    let expected = [
        ("config:site", 1.0),
        ("page*", 300.0),
        ("user:*:cart", 300.0),
        ("user:admins:*", 300.0),
        (r"{v2:*}a\*", 300.0),
    ];
    assert_eq!(
        surveyed.figures(Figure::Keys),
        expected.map(|(glob, count)| (glob.to_owned(), count))
    );
    surveyed.shard.flush(None, surveyed.now);
    surveyed.wait(2);
    assert_eq!(
        (surveyed.figures(Figure::Keys), surveyed.findings.biggest),
        (Vec::new(), Vec::new())
    );
}

#[test]
fn ids_within_parts_are_cut_off() {
    let (mut surveyed, mut random) = (Surveyed::new(16 << 20), Random(1));
    for number in 0..500 {
        let [one, two] = [random.next(), random.next()];
        let uuid = format!("{:08x}-{:04x}-4{two:016x}", one >> 32, one & 0xffff);
        for key in [
            format!("celery-task-meta-{uuid}"),
            format!(":1:views.cache_page..GET.{one:016x}{two:016x}.en-us"),
            format!("product.{number}.price"),
            format!("session:{uuid}"),
            format!("{{u{number}}}:cart"),
        ] {
            surveyed.set(&key, 1);
        }
    }
    surveyed.wait(8);
    let globs: Vec<_> = surveyed
        .figures(Figure::Keys)
        .into_iter()
        .filter(|one| one.1 > 490.0)
        .map(|one| one.0)
        .collect();
    assert_eq!(
        globs,
        [
            ":*:views.cache_page..GET.*",
            "celery-task-meta-*",
            "product.*",
            "session:*",
            "{u*}:cart"
        ]
    );
}

#[test]
fn very_many_names_leave_most_and_a_flush_forgets_them() {
    let (mut surveyed, mut random) = (Surveyed::new(16 << 20), Random(1));
    for name in [(); 300].map(|()| name(&mut random)) {
        (0..10).for_each(|number| surveyed.set(&format!("{name}:{number}"), 1));
    }
    surveyed.wait(8);
    assert!(surveyed.figures(Figure::Keys).len() > 50);
    surveyed.shard.flush(None, surveyed.now);
    surveyed.set("shop:1", 1);
    surveyed.wait(2);
    assert_eq!(surveyed.figures(Figure::Keys), [("shop:*".to_owned(), 1.0)]);
}

#[test]
fn a_few_large_values_and_many_small_ones_get_their_shares() {
    let mut surveyed = Surveyed::new(128 << 20);
    // A walk begins.
    (0..4_000).for_each(|number| surveyed.set(&format!("small:{number}"), 132));
    surveyed.wait(1);
    for (prefix, count, bytes_count) in [
        ("huge", 2, 8 << 20),
        ("large", 100, 160 << 10),
        ("small", 100_000, 132),
    ] {
        (0..count).for_each(|number| surveyed.set(&format!("{prefix}:{number}"), bytes_count));
    }
    surveyed.wait(7);
    for ((_, bytes), (glob, keys)) in surveyed
        .figures(Figure::Bytes)
        .into_iter()
        .zip(surveyed.figures(Figure::Keys))
    {
        assert!(
            (15e6..18e6).contains(&bytes),
            "{glob}: {bytes} bytes in {keys} keys"
        );
    }
    assert!(
        surveyed.findings.biggest[..2]
            .iter()
            .all(|one| one.key.starts_with(b"huge:"))
    );
}

#[test]
fn any_keys_take_bounded_memory_and_leave_room_for_new_patterns() {
    let (mut surveyed, mut random) = (Surveyed::new(16 << 20), Random(2));
    for _ in 0..20 {
        for _ in 0..2_000 {
            let parts: Vec<String> = (0..5).map(|_| name(&mut random)[..1].to_owned()).collect();
            surveyed.get(&parts.join(":"));
        }
        surveyed.wait(1);
        assert!(surveyed.findings.prefixes.len() <= 100);
    }
    surveyed.set("new:1", 1);
    surveyed.wait(3);
    assert_eq!(surveyed.figures(Figure::Keys), [("new:*".to_owned(), 1.0)]);
}

#[test]
fn the_curve_agrees_with_caches_of_other_sizes() {
    let [half, present, twice] = [4, 8, 16].map(|mib| {
        let (mut surveyed, mut random, mut hits_count) = (Surveyed::new(mib << 20), Random(3), 0);
        for _ in 0..600_000 {
            let bound = 1 << (10 + random.below(9));
            let key = format!("key:{}", random.below(bound));
            match surveyed.get(&key) {
                true => hits_count += 1,
                false => surveyed.set(&key, 100),
            }
        }
        surveyed.wait(1);
        (f64::from(hits_count) / 600_000.0, surveyed.findings)
    });
    let (reads, _, misses) = present.1.curve;
    for (real, point) in [(half.0, 4), (present.0, 8), (twice.0, 12)] {
        let estimate = 1.0 - misses[point] / reads;
        assert!(
            (estimate - real).abs() < 0.03,
            "{estimate} instead of {real}"
        );
    }
    assert!(twice.0 - half.0 > 0.08);
    let figures = present.1.prefixes[0].1;
    assert!(
        (figures[Figure::Hits as usize] / figures[Figure::Reads as usize] - present.0).abs() < 0.03
    );
    assert!(figures[Figure::Evictions as usize] > 0.0);
}
