//! A port's certificate and key, and its way to check those of clients.
//!
//! rustls knows fewer kinds of keys and certificates than operators have. So Python judges clients' certificates, and
//! signs with a key that ring does not take (runtime/security/client_tls.py). It is asked only during a handshake.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, ServerConfig, SignatureAlgorithm,
    SignatureScheme,
};

#[pyclass(frozen, module = "riverbus._native")]
pub struct TlsConfig(pub Arc<ServerConfig>);

#[pymethods]
impl TlsConfig {
    #[new]
    fn new(
        chain: Vec<Vec<u8>>,
        key_pem: &[u8],
        load_key: &Bound<'_, PyAny>,
        verifier: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let invalid = |error: Error| PyValueError::new_err(error.to_string());
        let known = PrivateKeyDer::from_pem_slice(key_pem).ok();
        let key = match known.and_then(|key| ring::sign::any_supported_type(&key).ok()) {
            Some(key) => key,
            None => Arc::new(PythonKey::new(load_key.call0()?)?),
        };
        let certified = CertifiedKey::new(chain.into_iter().map(CertificateDer::from).collect(), key);
        if let Err(error @ Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) = certified.keys_match() {
            return Err(invalid(error));
        }
        #[allow(deprecated)] // for lack of post-quantum algorithms, whose provider takes minutes more to build
        let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(invalid)?;
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(Arc::new(PythonVerifier::new(verifier)?)),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.ticketer = ring::Ticketer::new().map_err(invalid)?;
        Ok(TlsConfig(Arc::new(config)))
    }
}

fn schemes_of(owner: &Bound<'_, PyAny>) -> PyResult<Vec<SignatureScheme>> {
    Ok(owner.getattr("schemes")?.extract::<Vec<u16>>()?.into_iter().map(SignatureScheme::from).collect())
}

#[derive(Debug)]
struct PythonKey {
    key: Arc<Py<PyAny>>,
    schemes: Vec<SignatureScheme>,
    is_rsa: bool,
}

impl PythonKey {
    fn new(key: Bound<'_, PyAny>) -> PyResult<Self> {
        let (schemes, is_rsa) = (schemes_of(&key)?, key.getattr("is_rsa")?.extract()?);
        Ok(PythonKey { key: Arc::new(key.unbind()), schemes, is_rsa })
    }
}

impl SigningKey for PythonKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = *self.schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(PythonSigner { key: self.key.clone(), scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.is_rsa {
            true => SignatureAlgorithm::RSA,
            false => SignatureAlgorithm::ECDSA,
        }
    }
}

#[derive(Debug)]
struct PythonSigner {
    key: Arc<Py<PyAny>>,
    scheme: SignatureScheme,
}

impl Signer for PythonSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Python::attach(|py| self.key.call_method1(py, "sign", (u16::from(self.scheme), message))?.extract(py))
            .map_err(|error: PyErr| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

#[derive(Debug)]
struct PythonVerifier {
    verifier: Py<PyAny>,
    schemes: Vec<SignatureScheme>,
    is_required: bool,
}

impl PythonVerifier {
    fn new(verifier: &Bound<'_, PyAny>) -> PyResult<Self> {
        let (schemes, is_required) = (schemes_of(verifier)?, verifier.getattr("is_required")?.extract()?);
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

    fn check_signature(
        &self,
        message: &[u8],
        certificate: &[u8],
        signed: &DigitallySignedStruct,
        is_tls13: bool,
    ) -> Result<HandshakeSignatureValid, Error> {
        let arguments = (certificate, u16::from(signed.scheme), message, signed.signature(), is_tls13);
        self.ask(|verifier| verifier.call_method1("check_signature", arguments).map(drop))?;
        Ok(HandshakeSignatureValid::assertion())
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
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signed, true)
    }
}
