package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"sync/atomic"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// ConnOptions holds the upstream TLS settings that are known only when a
// connection is opened.
type ConnOptions struct {
	// HostName is the endpoint's host name. It is used as the SNI if the
	// context sets auto_host_sni.
	HostName string
	// SNI, if not empty, overrides the context's sni field. It implements
	// auto_sni of the HTTP protocol options.
	SNI string
	// ExpectedServerNames, if not empty, requires the server's certificate to
	// be valid for one of these hosts, in addition to the context's own checks.
	// It implements auto_san_validation of the HTTP protocol options.
	ExpectedServerNames []string
	// SessionKey, if not empty, lets the connection resume the TLS session of an
	// earlier one with the same key and SNI. The server's certificate is still
	// verified again.
	SessionKey string
}

// A ClientContext is a compiled UpstreamTlsContext. It creates the TLS
// configuration for connections to endpoints.
type ClientContext struct {
	commonTLSContext
	sni                 string
	autoHostSNI         bool
	verifySANMatchesSNI bool
	resumesSessions     bool
	sessions            atomic.Pointer[sessionCache]
}

// A sessionCache holds the TLS sessions that were established with one version
// of a context's secrets. A session carries its client certificate, so it must
// not outlive a rotation.
type sessionCache struct {
	tls.ClientSessionCache
	secrets []*secretVersion
}

// maxSessions is the number of TLS sessions per context. Each takes about a
// kilobyte, and a context may serve many endpoints and server names.
const maxSessions = 1024

func (c *ClientContext) currentSessions() *sessionCache {
	var secrets []*secretVersion
	for _, h := range c.certificateSecrets {
		secrets = append(secrets, h.current.Load())
	}
	if p := c.peerVerifierSource; p != nil && p.secretEntry != nil {
		secrets = append(secrets, p.secretEntry.current.Load())
	}
	cache := c.sessions.Load()
	if cache == nil || !slices.Equal(cache.secrets, secrets) {
		cache = &sessionCache{tls.NewLRUClientSessionCache(maxSessions), secrets}
		c.sessions.Store(cache)
	}
	return cache
}

// endpointSessions is the part of a cache for one [ConnOptions.SessionKey].
// Replicas of a server rarely accept each other's sessions.
type endpointSessions struct {
	cache *sessionCache
	key   string
}

func (s endpointSessions) Get(name string) (*tls.ClientSessionState, bool) {
	return s.cache.Get(s.key + "|" + name)
}

func (s endpointSessions) Put(name string, state *tls.ClientSessionState) {
	s.cache.Put(s.key+"|"+name, state)
}

// ClientTLS compiles an UpstreamTlsContext. If ctx is rejected, the error names
// the offending field. As in Envoy, the server is not verified if ctx has no
// validation context.
func (s *SecretStore) ClientTLS(ctx *tlsv3.UpstreamTlsContext) (*ClientContext, error) {
	base, err := s.compileCommonContext(ctx, ctx.GetCommonTlsContext(), false)
	if err != nil {
		return nil, err
	}
	c := &ClientContext{
		commonTLSContext:    *base,
		sni:                 ctx.GetSni(),
		autoHostSNI:         ctx.GetAutoHostSni(),
		verifySANMatchesSNI: ctx.GetAutoSniSanValidation(),
		resumesSessions:     ctx.GetMaxSessionKeys() == nil || ctx.GetMaxSessionKeys().GetValue() > 0,
	}
	if c.peerVerifierSource == nil && c.verifySANMatchesSNI {
		return nil, fieldErrorf("auto_sni_san_validation",
			"requires a validation context with trusted_ca, because names in an unverified certificate cannot be trusted")
	}
	return c, nil
}

// Config returns the TLS configuration for a connection with the options o. Each
// handshake looks up the current certificate and trust bundle, so the result may
// be reused unless o has a SessionKey, whose sessions end with a rotation. Call
// [ClientContext.CheckSecrets] before dialing to find out why a secret is
// missing.
func (c *ClientContext) Config(o ConnOptions) *tls.Config {
	cfg := c.params.baseConfig(c.alpn)
	cfg.ServerName = c.sni
	if c.autoHostSNI && o.HostName != "" {
		cfg.ServerName = o.HostName
	}
	if o.SNI != "" {
		cfg.ServerName = o.SNI
	}
	if o.SessionKey != "" && c.resumesSessions {
		cfg.SessionTicketsDisabled = false
		cfg.ClientSessionCache = endpointSessions{c.currentSessions(), o.SessionKey}
	}
	sni, extra := cfg.ServerName, slices.Clone(o.ExpectedServerNames)
	// crypto/tls can verify a chain only together with a host name, which mesh
	// certificates do not have. InsecureSkipVerify disables that check.
	// VerifyConnection is still called for every connection and performs the
	// whole verification.
	cfg.InsecureSkipVerify = true // replaced by VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error { return c.verifyServer(&cs, sni, extra) }
	if len(c.certificateSecrets) > 0 {
		cfg.GetClientCertificate = func(req *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			// Ignore the list of acceptable CAs, as Envoy does. It may be out
			// of date during a root rotation.
			anyCA := *req
			anyCA.AcceptableCAs = nil
			return c.selectCertificate(anyCA.SupportsCertificate)
		}
	}
	return cfg
}

func (c *ClientContext) verifyServer(cs *tls.ConnectionState, sni string, extra []string) error {
	// Fail on a missing client certificate even if the server did not request
	// one.
	if err := c.CheckSecrets(); err != nil {
		return err
	}
	if err := c.params.checkNegotiatedCipherSuite(cs); err != nil {
		return err
	}
	if c.peerVerifierSource == nil {
		if len(extra) > 0 {
			return errors.New("auto_san_validation requires a validation context with trusted_ca")
		}
		return nil
	}
	if len(cs.PeerCertificates) == 0 {
		return &VerifyError{FailedCheck: "no certificate", Err: errors.New("the server sent none")}
	}
	v, err := c.peerVerifierSource.currentVerifier()
	if err != nil {
		return err
	}
	var hosts []string
	if c.verifySANMatchesSNI && sni != "" {
		hosts = []string{sni}
	}
	if (len(hosts) > 0 || len(extra) > 0) && v.trustedRootPool == nil {
		return errors.New("names cannot be verified without trusted_ca")
	}
	return v.verifyPeer(cs.PeerCertificates, x509.ExtKeyUsageServerAuth, c.store.now(), hosts, extra)
}
