//! [`Tag`]: what a message to an entity has in place of a sender's path. docs/wire.md specifies it.

use std::fmt;

use crate::adapters::atomr::placement::ProcessId;
use crate::wire::frame::RemoteTellRef;

/// An entity's path is this, the name of its kind, a slash and its key.
pub(super) const PATH_PREFIX: &str = "/entity/";

/// The manifest of a message that is returned. Its own manifest and the cause are lines before its tag.
pub(super) const RETURNED: &str = "atomr/returned";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    /// The owner according to the sender, and the epoch of that placement.
    pub(super) owner: ProcessId,
    pub(super) epoch: u64,
    pub(crate) ask: Option<AskTag>,
    pub(super) direction: Direction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AskTag {
    pub(super) number: u64,
    /// As the sender's uptime. After that it does not send the message again.
    pub(super) deadline_millis: u64,
}

/// The value is the tag's last character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Direction {
    ToOwner = b'>',
    Returned = b'<',
    /// The sender has taken the message back.
    Void = b'x',
}

impl Tag {
    /// `None` if `tell` is for no entity.
    pub(crate) fn of(tell: &RemoteTellRef<'_>) -> Option<Self> {
        if !tell.target_path.starts_with(PATH_PREFIX) {
            return None;
        }
        let text = tell.sender_path?.rsplit('\n').next()?;
        let mut directions = [Direction::ToOwner, Direction::Returned, Direction::Void].into_iter();
        let (numbers, direction) =
            directions.find_map(|it| Some((text.strip_suffix(it as u8 as char)?, it)))?;
        let mut numbers = numbers.split('.').map(|number| u64::from_str_radix(number, 16).ok());
        let (owner, epoch) = (ProcessId(numbers.next()??), numbers.next()??);
        let ask = match numbers.next() {
            Some(number) => Some(AskTag { number: number?, deadline_millis: numbers.next()?? }),
            None => None,
        };
        Some(Self { owner, epoch, ask, direction })
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.owner.0, self.epoch)?;
        if let Some(AskTag { number, deadline_millis }) = self.ask {
            write!(f, ".{number:x}.{deadline_millis:x}")?;
        }
        write!(f, "{}", self.direction as u8 as char)
    }
}

/// Makes the owner ignore a frame, which ends with its tag.
pub(super) fn void(frame: &mut [u8]) {
    if let Some(direction) = frame.last_mut() {
        *direction = Direction::Void as u8;
    }
}

/// The name and the key in an entity's path.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix(PATH_PREFIX)?.split_once('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<Tag> {
        let (target_path, sender_path) = ("/entity/cart/a", Some(text));
        Tag::of(&RemoteTellRef { target_path, manifest: "m", payload: b"", sender_path })
    }

    #[test]
    fn tags_are_those_of_the_specification() {
        let tell =
            Tag { owner: ProcessId(0xab), epoch: 16, ask: None, direction: Direction::ToOwner };
        let ask = Some(AskTag { number: 7, deadline_millis: 255 });
        for (tag, text) in
            [(tell, "ab.10>"), (Tag { ask, direction: Direction::Returned, ..tell }, "ab.10.7.ff<")]
        {
            assert_eq!((tag.to_string().as_str(), parse(text)), (text, Some(tag)));
        }
        for text in ["", ">", "ab>", "ab.10", "ab.10.7>", "/user/a", "é.1>"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
