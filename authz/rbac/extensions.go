package rbac

import (
	"errors"
	"fmt"

	mtlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/rbac/principals/mtls_authenticated/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz"
)

// unknownExtensionError returns the error for an extension whose type is not
// supported at its position in the configuration.
func unknownExtensionError(config *anypb.Any) error {
	return fmt.Errorf("%w (extension %s)", errNotSupported, config.GetTypeUrl())
}

// unpackExtension unmarshals the extension configuration config into m and
// checks it with validateProtoMessage.
func unpackExtension(config *anypb.Any, m interface {
	proto.Message
	Validate() error
}) error {
	if err := config.UnmarshalTo(m); err != nil {
		return err
	}
	return validateProtoMessage(m)
}

// translateCustomPrincipal translates a principal extension. The only supported
// extension is envoy.rbac.principals.mtls_authenticated.
func translateCustomPrincipal(config *anypb.Any) (authz.Clause, error) {
	var m mtlsv3.Config
	if !config.MessageIs(&m) {
		return nil, unknownExtensionError(config)
	}
	if err := unpackExtension(config, &m); err != nil {
		return nil, err
	}
	san := m.GetSanMatcher()
	switch {
	case san != nil:
		// A matching SAN implies a certificate, so
		// any_validated_client_certificate adds nothing.
		c, err := translateSANMatcher(san)
		return c, wrapFieldError("san_matcher", err)
	case m.GetAnyValidatedClientCertificate():
		return &authz.Certificate{Names: authz.AnyName}, nil
	}
	return nil, errors.New("neither san_matcher nor any_validated_client_certificate is set")
}

// translateSANMatcher translates a matcher on one type of subject alternative
// name. It rejects the types that [authz.Request] does not provide.
func translateSANMatcher(m *tlsv3.SubjectAltNameMatcher) (authz.Clause, error) {
	pattern, err := translateStringMatcher(m.GetMatcher())
	if err != nil {
		return nil, wrapFieldError("matcher", err)
	}
	switch m.GetSanType() {
	case tlsv3.SubjectAltNameMatcher_URI:
		return &authz.Certificate{Names: authz.URINames, Pattern: pattern}, nil
	case tlsv3.SubjectAltNameMatcher_DNS:
		// As in Envoy, an exact value is treated as a host name, so wildcards
		// in the certificate's names apply.
		if host, ok := m.GetMatcher().GetMatchPattern().(*matcherv3.StringMatcher_Exact); ok && host.Exact != "" {
			return &authz.Certificate{Names: authz.DNSNames, Host: host.Exact}, nil
		}
		return &authz.Certificate{Names: authz.DNSNames, Pattern: pattern}, nil
	}
	return nil, unsupportedFieldError("san_type", m.GetSanType().String())
}
