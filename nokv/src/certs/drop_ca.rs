//! Ends a CA: its certificate goes, and so do its list of revoked ones.
//! That is the last step of a rotation, when everybody has a certificate of the next one.

use super::pem_file::{PUBLIC, Prepared, encode};
use super::{CertError, Certificate, CertsDir};

impl CertsDir {
    /// Removes a CA, the oldest if none is named; returns its name and those that stay.
    ///
    /// # Errors
    /// [`CertError::Refused`] if none would stay, or if a certificate here is still of this one.
    pub(crate) fn drop_ca(&self, name: Option<&str>) -> Result<(String, Vec<String>), CertError> {
        let _lock = self.lock()?;
        let mut all = self.authorities()?;
        let names = |all: &[Certificate]| -> Vec<String> { all.iter().map(|ca| ca.common_name.clone()).collect() };
        let at = match name {
            None => all.len().checked_sub(1),
            Some(name) => all.iter().position(|ca| ca.common_name == name),
        };
        let file = self.authorities_file();
        let Some(at) = at else {
            let has = if all.is_empty() { "nothing".to_owned() } else { names(&all).join(" and ") };
            return Err(CertError::file(&file, format!("CA not found; the file contains {has}")));
        };
        let dropped = all.remove(at);
        let gone = &dropped.common_name;
        if all.is_empty() {
            let text = format!("cannot drop {gone}: it is the only CA; create another with create-ca first");
            return Err(CertError::Refused(text));
        }
        let still = self.signed_by(&dropped)?;
        if !still.is_empty() {
            let (still, dir) = (still.join(", "), self.path.display());
            let text = format!("{gone} has signed {still} in {dir}; reissue or delete these certificates first");
            return Err(CertError::Refused(text));
        }
        let mut lists = self.lists_to_rewrite()?;
        let before = lists.len();
        lists.retain(|list| !list.names(&dropped));
        let text = encode("CERTIFICATE", all.iter().map(|ca| ca.der.as_slice()));
        Prepared::write(&file, &text, PUBLIC)?.place(true)?;
        // Until here the list does no harm: it is about nobody who is trusted.
        if lists.len() < before || self.has_empty_revoked_file() {
            self.write_revocation_lists(&lists)?;
        }
        Ok((dropped.common_name, names(&all)))
    }
}
