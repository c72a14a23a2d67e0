//! Lists whose items may end without removing themselves, such as weak references.

/// Appends `item`. Instead of growing a full `list`, first drops the items that are not live any more.
pub(crate) fn push_pruning<T>(list: &mut Vec<T>, item: T, is_live: impl FnMut(&T) -> bool) {
    if list.len() == list.capacity() {
        list.retain(is_live);
        // Otherwise a nearly full list would be scanned for each new item.
        list.reserve(list.len());
    }
    list.push(item);
}
