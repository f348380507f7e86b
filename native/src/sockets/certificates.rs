//! A port's certificate and key, and its way to check those of clients.
//!
//! rustls knows fewer kinds of keys and certificates than operators have. So Python judges clients' certificates during
//! a handshake (runtime/security/client_tls.py), and OpenSSL serves a port whose key ring does not take.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, ServerConfig, SignatureScheme,
};

use super::tls_suites::PROVIDER;

#[pyclass(frozen, module = "riverbus._native")]
pub struct TlsConfig {
    pub rustls: Option<Arc<ServerConfig>>, // None if ring can't use the key
    pub fallback: Arc<Py<PyAny>>,          // makes a session of OpenSSL
}

#[pymethods]
impl TlsConfig {
    #[new]
    fn new(
        chain: Vec<Vec<u8>>,
        key_pem: &[u8],
        verifier: Option<&Bound<'_, PyAny>>,
        fallback: Py<PyAny>,
    ) -> PyResult<Self> {
        let fallback = Arc::new(fallback);
        let key = PrivateKeyDer::from_pem_slice(key_pem).ok().and_then(|key| ring::sign::any_supported_type(&key).ok());
        let Some(key) = key else { return Ok(TlsConfig { rustls: None, fallback }) };
        let certified = CertifiedKey::new(chain.into_iter().map(CertificateDer::from).collect(), key);
        let verifier = verifier.map(PythonVerifier::new).transpose()?;
        let config = server_config(certified, verifier).map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(TlsConfig { rustls: Some(Arc::new(config)), fallback })
    }
}

fn server_config(certified: CertifiedKey, verifier: Option<PythonVerifier>) -> Result<ServerConfig, Error> {
    if let Err(error @ Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) = certified.keys_match() {
        return Err(error);
    }
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone());
    let builder = match verifier {
        // In TLS 1.2 rustls can't ask for a client's RSA-PSS key, and that would show too late for the fallback.
        Some(verifier) => builder.with_protocol_versions(&[&TLS13])?.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_protocol_versions(&[&TLS13, &TLS12])?.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.ticketer = ring::Ticketer::new()?;
    Ok(config)
}

#[derive(Debug)]
struct PythonVerifier {
    verifier: Py<PyAny>,
    schemes: Vec<SignatureScheme>,
    is_required: bool,
}

impl PythonVerifier {
    fn new(verifier: &Bound<'_, PyAny>) -> PyResult<Self> {
        let numbers: Vec<u16> = verifier.getattr("schemes")?.extract()?;
        let schemes = numbers.into_iter().map(SignatureScheme::from).collect();
        let is_required = verifier.getattr("is_required")?.extract()?;
        Ok(PythonVerifier { verifier: verifier.clone().unbind(), schemes, is_required })
    }

    /// Any exception refuses the client, and its text is the reason.
    fn ask(&self, question: impl FnOnce(&Bound<'_, PyAny>) -> PyResult<()>) -> Result<(), Error> {
        Python::attach(|py| {
            question(self.verifier.bind(py)).map_err(|error| {
                let reason = std::io::Error::other(error.value(py).to_string());
                CertificateError::Other(OtherError(Arc::new(reason))).into()
            })
        })
    }
}

impl ClientCertVerifier for PythonVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.ask(|verifier| {
            let chain: Vec<_> = [own].into_iter().chain(issuers).map(|der| PyBytes::new(verifier.py(), der)).collect();
            verifier.call_method1("check_chain", (chain,)).map(drop)
        })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("on this port, TLS 1.2 is served by OpenSSL".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let arguments = (&certificate[..], u16::from(signed.scheme), message, signed.signature());
        self.ask(|verifier| verifier.call_method1("check_signature", arguments).map(drop))?;
        Ok(HandshakeSignatureValid::assertion())
    }
}
