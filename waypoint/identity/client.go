package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// ConnectionOptions are known only when a connection is made.
type ConnectionOptions struct {
	// HostName of the endpoint; it is the SNI when the context sets auto_host_sni.
	HostName string
	// SNI replaces the context's sni when not empty (auto_sni of the HTTP protocol options).
	SNI string
	// VerifyHosts demands that the server's certificate names one of these, in addition to what the
	// context demands (auto_san_validation of the HTTP protocol options). Empty: nothing more.
	VerifyHosts []string
}

// ClientContext is a compiled UpstreamTlsContext.
type ClientContext struct {
	commonContext
	sni         string
	autoHostSNI bool
	verifySNI   bool
}

// ClientTLS compiles an UpstreamTlsContext. The error names the field that is refused. Without a
// validation context the server is not verified, as in Envoy.
func (s *Store) ClientTLS(ctx *tlsv3.UpstreamTlsContext) (*ClientContext, error) {
	base, err := s.compileCommon(ctx, ctx.GetCommonTlsContext(), false)
	if err != nil {
		return nil, err
	}
	c := &ClientContext{
		commonContext: *base, sni: ctx.GetSni(),
		autoHostSNI: ctx.GetAutoHostSni(), verifySNI: ctx.GetAutoSniSanValidation(),
	}
	if c.validation == nil && c.verifySNI {
		return nil, fieldErrorf("auto_sni_san_validation",
			"requires a validation context with trusted_ca, because names in an unverified certificate "+
				"cannot be trusted")
	}
	return c, nil
}

// Config returns the configuration for one connection. It may be kept for connections with equal options;
// certificate and trust bundle are looked up in each handshake. Use [ClientContext.Ready] before dialling
// to get the reason for a secret that is missing.
func (c *ClientContext) Config(o ConnectionOptions) *tls.Config {
	cfg := c.params.baseConfig(c.alpn)
	cfg.ServerName = c.sni
	if c.autoHostSNI && o.HostName != "" {
		cfg.ServerName = o.HostName
	}
	if o.SNI != "" {
		cfg.ServerName = o.SNI
	}
	sni, extra := cfg.ServerName, slices.Clone(o.VerifyHosts)
	// crypto/tls can verify a chain only together with a host name, which mesh certificates do not have.
	// InsecureSkipVerify turns that off; VerifyConnection, which is called all the same and always, does
	// the whole verification.
	cfg.InsecureSkipVerify = true //nolint:gosec // replaced by VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error { return c.verify(&cs, sni, extra) }
	if len(c.certs) > 0 {
		cfg.GetClientCertificate = func(req *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			anyCA := *req // like Envoy: during a root rotation the list of acceptable CAs may lag behind
			anyCA.AcceptableCAs = nil
			return c.selectCertificate(anyCA.SupportsCertificate)
		}
	}
	return cfg
}

func (c *ClientContext) verify(cs *tls.ConnectionState, sni string, extra []string) error {
	if err := c.Ready(); err != nil { // a server that asks for no certificate must not make a missing one go unseen
		return err
	}
	if err := c.params.checkNegotiated(cs); err != nil {
		return err
	}
	if c.validation == nil {
		if len(extra) > 0 {
			return errors.New("auto_san_validation requires a validation context with trusted_ca")
		}
		return nil
	}
	if len(cs.PeerCertificates) == 0 {
		return &VerifyError{Stage: "no certificate", Err: errors.New("the server sent none")}
	}
	v, err := c.validation.load()
	if err != nil {
		return err
	}
	var hosts []string
	if c.verifySNI && sni != "" {
		hosts = []string{sni}
	}
	if (len(hosts) > 0 || len(extra) > 0) && v.anchors == nil {
		return errors.New("names cannot be verified without trusted_ca")
	}
	return v.verifyPeer(cs.PeerCertificates, x509.ExtKeyUsageServerAuth, c.store.now(), hosts, extra)
}
