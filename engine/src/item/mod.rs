//! Items: how their bytes are laid out, and how they are read.

mod header;
mod layout;
mod stored;
mod value;
mod view;

pub(crate) use header::{Kind, Meta};
pub(crate) use layout::{
    Extensions, Layout, SEGMENT_HEADER_BYTES, Segments, TtlForm, key_of, segment_after,
};
pub use stored::Parts;
pub(crate) use stored::{Stored, within};
pub use value::ItemValue;
pub use view::Item;
