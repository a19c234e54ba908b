//! Reads the name in a certificate.

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::CN;
use x509_cert::ext::pkix::name::DirectoryString;

/// The first common name of a certificate's subject. It is not cut at a zero byte, so a name with one matches no user.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let subject = certificate.tbs_certificate().subject();
    let name = subject.by_oid::<DirectoryString>(CN).ok()??;
    Some(name.into())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::common_name;

    /// Its subject is `/O=CN/CN=app.other/CN=second`.
    const CERTIFICATE: &[u8] = b"\
-----BEGIN CERTIFICATE-----
MIIBuDCCAV+gAwIBAgIUfvzN0A8au9hd6STE4TqLW5drsxEwCgYIKoZIzj0EAwIw
MjELMAkGA1UECgwCQ04xEjAQBgNVBAMMCWFwcC5vdGhlcjEPMA0GA1UEAwwGc2Vj
b25kMB4XDTI2MTIyMzA4MzgyOFoXDTM2MTIyMDA4MzgyOFowMjELMAkGA1UECgwC
Q04xEjAQBgNVBAMMCWFwcC5vdGhlcjEPMA0GA1UEAwwGc2Vjb25kMFkwEwYHKoZI
zj0CAQYIKoZIzj0DAQcDQgAElh7dTsbO+1h0/TTjgPBbhhCzBHyx9ckqCmmumYQO
fqDAFMGu/wcQyg1FKLfjdMq8/ibcFCEAbmyVX6bi2I+pEKNTMFEwHQYDVR0OBBYE
FP+DbUsbb4x5NpnU7g3HQVn/gl6UMB8GA1UdIwQYMBaAFP+DbUsbb4x5NpnU7g3H
QVn/gl6UMA8GA1UdEwEB/wQFMAMBAf8wCgYIKoZIzj0EAwIDRwAwRAIgZF9i5aMa
1wlWLpPowwJRSAvmhdTNLzZiDSBotDW9+Z8CIBxbr0SggegWAKsCK/JN9gxwyO0U
hvBm2fkL8G5RoaI/
-----END CERTIFICATE-----
";

    #[test]
    fn the_first_common_name_is_taken_whole() {
        let certificate = CertificateDer::from_pem_slice(CERTIFICATE).expect("a certificate");
        assert_eq!(common_name(&certificate).as_deref(), Some("app.other"));
        // Cut at the zero byte, the name would be that of `app`.
        let mut bytes = certificate.to_vec();
        let subject = bytes.windows(9).rposition(|name| name == b"app.other");
        bytes[subject.expect("the name") + 3] = 0;
        let name = common_name(&bytes.as_slice().into());
        assert_eq!(name.as_deref(), Some("app\0other"));
        assert_eq!(common_name(&bytes[1..].into()), None);
    }
}
