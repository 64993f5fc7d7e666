// Package identity manages the waypoint's TLS credentials and verifies its
// peers. It holds the workload key and certificate, the trust bundle and all
// other secrets that xDS refers to, and builds [tls.Config] values from them.
//
// Data flows through the package as follows:
//
//	Source ──certificate, roots──► Store ◄──tls.v3.Secret── xDS
//	(CSR to istiod, or files)        │ atomic reads, one per handshake
//	                                 ▼
//	        DownstreamTlsContext ► ServerContext ► tls.Config
//	        UpstreamTlsContext   ► ClientContext ► tls.Config
//
// A [CertificateSource] obtains the certificate and renews it. A [SecretStore]
// holds secrets by their SDS name. A [ServerContext] or [ClientContext] is
// compiled once from xDS and reads its secrets from the store at each
// handshake. A rotation therefore takes effect on the next connection and
// closes no existing connections.
//
// The package makes these guarantees:
//   - A missing secret never disables verification. Handshakes fail if a secret
//     has not arrived, has an invalid:// name, or has been discarded by
//     [SecretStore.RetainXDSSecrets].
//   - A TLS context with an unknown field is rejected as a whole.
//   - Go's certificate verification is disabled only where
//     [peerVerifier.verifyPeer] replaces it. Envoy verifies a chain without a
//     host name, which crypto/tls cannot do.
//   - Private keys are not exposed. [SecretStore.Secrets] redacts them, as
//     Envoy's config_dump does.
//
// All exported functions and methods are safe for concurrent use unless
// documented otherwise.
package identity
