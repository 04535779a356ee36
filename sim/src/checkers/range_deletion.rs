//! What a range deletion may leave of a transaction that put new keys: each key inside the range is gone or whole, and
//! the keys outside are as if there had been no deletion.

/// One key of the transaction, read afterwards.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// It lies in the range.
    pub is_inside: bool,
    /// Whether it has the value that was written; `None` if it has none.
    pub is_whole: Option<bool>,
}

/// Checks one snapshot of the `keys`. The range `is_emptied` if it was deleted after the transaction's last request.
///
/// # Errors
/// The anomaly.
pub fn check(keys: &[Found], is_committed: Option<bool>, is_emptied: bool) -> Result<(), &'static str> {
    let is_visible = keys.iter().any(|key| key.is_whole.is_some());
    let must_be_there = is_visible || is_committed == Some(true);
    if keys.iter().any(|key| key.is_whole == Some(false)) {
        Err("a value is damaged")
    } else if is_visible && is_committed == Some(false) {
        Err("a failed transaction is visible")
    } else if must_be_there && keys.iter().any(|key| !key.is_inside && key.is_whole.is_none()) {
        Err("a key outside the range is lost")
    } else if is_emptied && keys.iter().any(|key| key.is_inside && key.is_whole.is_some()) {
        Err("a key inside the range is left")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_anomaly_is_named() {
        let verdict = |inside, outside, is_committed, is_emptied| {
            let keys = [Found { is_inside: true, is_whole: inside }, Found { is_inside: false, is_whole: outside }];
            check(&keys, is_committed, is_emptied).err().unwrap_or_default()
        };
        let whole = Some(true);
        assert_eq!(verdict(None, whole, Some(true), true), "");
        assert_eq!(verdict(whole, whole, None, false), "");
        assert_eq!(verdict(None, None, None, true), "");
        assert!(verdict(Some(false), whole, None, false).contains("damaged"));
        assert!(verdict(None, whole, Some(false), false).contains("failed"));
        assert!(verdict(None, None, Some(true), false).contains("lost"));
        assert!(verdict(whole, None, None, false).contains("lost"));
        assert!(verdict(whole, whole, Some(true), true).contains("left"));
    }
}
