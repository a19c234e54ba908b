//! Groups keys by their patterns, such as `user:*:cart`.
//!
//! A tree has a node for each part of a key. A part that looks like an id is `*` at once. When a node gets too many
//! children it *varies*: all become `*`, and only those come back that many items have.

/// The most nodes.
const NODES_MAX: usize = 1_024;
/// The most children of the root, and of other nodes.
const CHILDREN_MAX: [usize; 2] = [256, 32];
/// The rest of a key is one `*`.
const PARTS_MAX: usize = 8;
const PART_BYTES_MAX: usize = 40;
const KEY_BYTES_MAX: usize = 256;
/// The parts that a varying node counts at a time, and the lead by which one comes back.
const CANDIDATES_COUNT: usize = 32;
const LEAD: u32 = 8;
/// Traffic of so many seconds ago counts 1/e.
const MEMORY_SECONDS: f64 = 30.0;
const PREFIXES_MAX: usize = 100;

/// The names of the types, in the order of their figures.
pub const TYPES: [&str; 6] = ["string", "hash", "set", "zset", "list", "stream"];

/// The places in [`Figures`].
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the first four are per second")]
pub enum Figure {
    Reads,
    Hits,
    Writes,
    Evictions,
    Keys,
    Bytes,
    /// Keys with a time to live.
    Expiring,
    /// The keys of each of [`TYPES`], from here on.
    Types,
    /// The bytes that compression saves.
    Saved = Self::Types as isize + TYPES.len().cast_signed(),
}

/// Estimates for one pattern.
pub type Figures = [f64; Figure::Saved as usize + 1];

/// A pattern as a glob, and its figures.
pub type Prefix = (Vec<u8>, Figures);

pub(super) struct Patterns {
    separators: [bool; 256],
    root: Node,
    /// Exact after each step, and too high until the next.
    nodes_count: usize,
    /// The time that `traffic` stands for.
    seconds: f64,
    /// A node has begun to vary, or a part has come back, so the census must be repeated.
    pub(super) has_changed_shape: bool,
}

#[derive(Default)]
pub(super) struct Node {
    /// With its separator.
    glob: Box<[u8]>,
    hashes: Vec<u32>,
    children: Vec<Self>,
    is_repeated: bool,
    /// If it varies: hashes of parts, and their leads. None if it takes no more.
    candidates: Option<Vec<(u32, u32)>>,
    pub(super) traffic: [f64; Figure::Keys as usize],
    /// Of the census that is under way: from its samples, and from exact counts.
    pub(super) counted: [Figures; 2],
    /// Of the last one.
    items: Figures,
}

/// What is kept of a key's part.
#[derive(Clone, Copy)]
struct Part<'k> {
    text: &'k [u8],
    has_star: bool,
    separator: Option<u8>,
}

impl<'k> Part<'k> {
    /// It is cut at the first word that looks like an id: `task-meta-9f3a77c1` becomes `task-meta-*`.
    fn new(text: &'k [u8], separator: Option<u8>) -> Self {
        let (mut kept, mut named) = (0, 0);
        for word in text.split_inclusive(|byte| b"-_.".contains(byte)) {
            let letters_count = word
                .iter()
                .take_while(|byte| !byte.is_ascii_digit())
                .count();
            let (letters, rest) = word.split_at(letters_count);
            let digits_count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            // Letters that are hexadecimal digits may begin an id.
            let is_name = letters
                .iter()
                .any(|byte| byte.is_ascii_alphabetic() && !byte.is_ascii_hexdigit());
            // `v2` is a name, and `user123` is not.
            let is_id = digits_count >= 3
                || digits_count > 0
                    && (letters_count == 0 || rest.len() > 4 || !is_name && word.len() > 3);
            if is_id || kept + word.len() > PART_BYTES_MAX {
                let is_numbered = is_id
                    && digits_count == rest.len()
                    && (is_name || letters_count == 1)
                    && kept + letters_count <= PART_BYTES_MAX;
                let end = if is_numbered {
                    kept + letters_count
                } else {
                    named
                };
                return Self {
                    text: &text[..end],
                    has_star: true,
                    separator,
                };
            }
            kept += word.len();
            named = if is_name { kept } else { named };
        }
        Self {
            text,
            has_star: false,
            separator,
        }
    }

    /// `u7` as `u*`.
    fn without_number(self) -> Option<Self> {
        let end = self.text.iter().rposition(|byte| !byte.is_ascii_digit())? + 1;
        (end < self.text.len()).then(|| Self {
            text: &self.text[..end],
            has_star: true,
            ..self
        })
    }

    fn any(self) -> Self {
        Self {
            text: &[],
            has_star: true,
            ..self
        }
    }

    /// FNV-1a. Parts with the same hash are counted together.
    fn hash(self) -> u32 {
        let start =
            0x811c_9dc5 ^ u32::from(self.has_star) << 16 ^ self.separator.map_or(0, u32::from) << 8;
        (self.text.iter()).fold(start, |hash, &byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        })
    }

    fn glob(self) -> Box<[u8]> {
        let escaped = |&byte: &u8| {
            b"*?[\\"
                .contains(&byte)
                .then_some(b'\\')
                .into_iter()
                .chain([byte])
        };
        let star = self.has_star.then_some(b'*');
        (self
            .text
            .iter()
            .flat_map(escaped)
            .chain(star)
            .chain(self.separator.iter().flat_map(escaped)))
        .collect()
    }
}

impl Patterns {
    pub(super) fn new(separators: &[u8]) -> Self {
        Self {
            separators: std::array::from_fn(|byte| {
                separators.iter().any(|&one| usize::from(one) == byte)
            }),
            root: Node::default(),
            nodes_count: 0,
            seconds: 0.0,
            has_changed_shape: false,
        }
    }

    /// The node of a key's pattern. Only keys that `teach`, which are a fair sample, can bring a part back.
    pub(super) fn find(&mut self, key: &[u8], teaches: bool) -> &mut Node {
        let (mut node, mut rest) = (&mut self.root, &key[..key.len().min(KEY_BYTES_MAX)]);
        for depth in 0..PARTS_MAX {
            let end = rest
                .iter()
                .position(|&byte| self.separators[usize::from(byte)]);
            let part = match end {
                Some(end) if depth + 1 < PARTS_MAX => Part::new(&rest[..end], Some(rest[end])),
                None if key.len() <= KEY_BYTES_MAX => Part::new(rest, None),
                _ => Part::new(&[], None).any(),
            };
            let hash = part.hash();
            let numbered = part
                .without_number()
                .and_then(|any| node.place_of(any.hash()));
            let known = numbered.or_else(|| node.place_of(hash));
            let place = known.or_else(|| {
                let children_max = CHILDREN_MAX[depth.min(1)];
                if node.children.len() >= children_max && (depth > 0 || node.candidates.is_none()) {
                    self.has_changed_shape = true;
                    // At the root, parts that were seen again are likely to be names.
                    node.vary(node.candidates.is_none(), |child| {
                        depth == 0 && child.is_repeated
                    });
                }
                let is_kept = node.children.len() < children_max && node.admits(hash, teaches);
                self.has_changed_shape |= is_kept && node.candidates.is_some();
                let part = if is_kept { part } else { part.any() };
                node.place_of(part.hash()).or_else(|| {
                    (self.nodes_count < NODES_MAX).then_some(())?;
                    self.nodes_count += 1;
                    node.hashes.push(part.hash());
                    // Most nodes have one child.
                    node.children.reserve_exact(1);
                    node.children.push(Node {
                        glob: part.glob(),
                        ..Node::default()
                    });
                    Some(node.children.len() - 1)
                })
            });
            // A node that is no leaf stands for the keys that found no room below it.
            let Some(place) = place else { break };
            node = &mut node.children[place];
            node.is_repeated = known.is_some() || node.is_repeated;
            if part.separator.is_none() {
                break;
            }
            rest = &rest[end.map_or(0, |end| end + 1)..];
        }
        node
    }

    /// Forgets all patterns.
    pub(super) fn clear(&mut self) {
        (self.root, self.nodes_count, self.has_changed_shape) = (Node::default(), 0, true);
    }

    pub(super) fn begin_census(&mut self) {
        self.has_changed_shape = false;
        self.root
            .visit(&mut |node| node.counted = Default::default());
    }

    /// Makes a census the last one. Each of its samples stands for `weight` times what was counted.
    pub(super) fn end_census(&mut self, weight: f64) {
        self.root.visit(&mut |node| {
            let [sampled, exact] = std::mem::take(&mut node.counted);
            node.items = std::array::from_fn(|place| sampled[place] * weight + exact[place]);
        });
    }

    /// Returns the largest patterns, lets `seconds` pass, and removes unused nodes.
    pub(super) fn step(&mut self, seconds: f64) -> Vec<Prefix> {
        let (mut prefixes, kept) = (Vec::new(), (-seconds / MEMORY_SECONDS).exp());
        self.seconds += seconds;
        self.root.list(&[], self.seconds, &mut prefixes);
        self.seconds *= kept;
        if self.nodes_count >= NODES_MAX {
            let mut widest = 2;
            (self.root.children.iter_mut())
                .for_each(|top| top.visit(&mut |node| widest = widest.max(node.children.len())));
            for top in &mut self.root.children {
                top.visit(&mut |node| {
                    if node.children.len() >= widest {
                        node.vary(false, |_| false);
                    }
                });
            }
            self.has_changed_shape = true;
        }
        self.nodes_count = self.root.age(kept);
        keep_largest(&mut prefixes);
        prefixes
    }
}

impl Node {
    fn place_of(&self, hash: u32) -> Option<usize> {
        self.hashes.iter().position(|&other| other == hash)
    }

    fn vary(&mut self, may_learn: bool, stays: impl Fn(&Self) -> bool) {
        let all = std::mem::take(&mut self.hashes)
            .into_iter()
            .zip(std::mem::take(&mut self.children));
        (self.hashes, self.children) = all.filter(|(_, child)| stays(child)).unzip();
        self.candidates = Some(vec![(0, 0); usize::from(may_learn) * CANDIDATES_COUNT]);
    }

    /// Whether a new part gets a node. Each candidate's place has a majority vote (Boyer and Moore).
    fn admits(&mut self, hash: u32, teaches: bool) -> bool {
        let Some(candidates) = &mut self.candidates else {
            return true;
        };
        match candidates
            .get_mut((hash >> 8) as usize % CANDIDATES_COUNT)
            .filter(|_| teaches)
        {
            Some((other, lead)) if *other == hash || *lead == 0 => {
                (*other, *lead) = (hash, (*lead + 1) % LEAD);
                return *lead == 0;
            }
            Some((_, lead)) => *lead -= 1,
            None => {}
        }
        false
    }

    fn visit(&mut self, act: &mut dyn FnMut(&mut Self)) {
        act(self);
        self.children.iter_mut().for_each(|child| child.visit(act));
    }

    fn list(&self, above: &[u8], seconds: f64, prefixes: &mut Vec<Prefix>) {
        let (mut glob, mut figures) = ([above, &self.glob].concat(), self.items);
        self.children
            .iter()
            .for_each(|child| child.list(&glob, seconds, prefixes));
        figures
            .iter_mut()
            .zip(self.traffic)
            .for_each(|(figure, count)| *figure = count / seconds);
        if figures.iter().any(|&figure| figure > 0.0) {
            glob.extend((!self.children.is_empty()).then_some(b'*'));
            prefixes.push((glob, figures));
        }
    }

    /// Returns the number of nodes that are left below it.
    fn age(&mut self, kept: f64) -> usize {
        let mut count = 0;
        self.traffic = self.traffic.map(|count| count * kept);
        for place in (0..self.children.len()).rev() {
            let child = &mut self.children[place];
            let below_count = child.age(kept);
            let mut figures = child.counted.iter().flatten().chain(&child.items);
            if below_count > 0
                || child.traffic.iter().sum::<f64>() > 0.1
                || figures.any(|&one| one > 0.0)
            {
                count += below_count + 1;
            } else {
                self.children.swap_remove(place);
                self.hashes.swap_remove(place);
            }
        }
        count
    }
}

/// Adds the figures of another shard.
pub fn add_figures(sum: &mut Figures, more: &Figures) {
    sum.iter_mut()
        .zip(more)
        .for_each(|(sum, more)| *sum += more);
}

/// Sums up equal patterns, and as `*` all but those with the largest shares of memory or traffic. Sorts by memory.
pub fn keep_largest(prefixes: &mut Vec<Prefix>) {
    let merge = |prefixes: &mut Vec<Prefix>| {
        prefixes.sort_by(|one, other| one.0.cmp(&other.0));
        prefixes.dedup_by(|next, sum| {
            (next.0 == sum.0)
                .then(|| add_figures(&mut sum.1, &next.1))
                .is_some()
        });
    };
    merge(prefixes);
    if prefixes.len() > PREFIXES_MAX {
        let mut total = Figures::default();
        prefixes
            .iter()
            .for_each(|one| add_figures(&mut total, &one.1));
        let share = |one: &Prefix| {
            [Figure::Bytes, Figure::Reads, Figure::Writes]
                .iter()
                .map(|&it| one.1[it as usize] / total[it as usize].max(1.0))
                .sum::<f64>()
        };
        prefixes.sort_by(|one, other| share(other).total_cmp(&share(one)));
        prefixes[PREFIXES_MAX - 1..]
            .iter_mut()
            .for_each(|one| one.0 = b"*".to_vec());
        merge(prefixes);
    }
    prefixes.sort_by(|one, other| {
        other.1[Figure::Bytes as usize].total_cmp(&one.1[Figure::Bytes as usize])
    });
}
