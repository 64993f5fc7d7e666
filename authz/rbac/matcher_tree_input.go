package rbac

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"

	corev3 "github.com/cncf/xds/go/xds/core/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/network/v3"
	sslv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/ssl/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/metadata/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
)

// A matcherTreeDataInput is a request attribute that a matcher tree tests. Its
// functions build clauses on that attribute.
type matcherTreeDataInput struct {
	// buildPatternMatchClause returns a clause that matches if the attribute is
	// present and matches the pattern. It is nil if the attribute is not a
	// string.
	buildPatternMatchClause func(authz.Pattern) authz.Clause
	// buildExactMatchClause returns a clause that matches if the attribute is
	// present and equals the string.
	buildExactMatchClause func(string) authz.Clause
	// buildCIDRMatchClause returns a clause that matches if the attribute is
	// present and is an IP address in one of the ranges.
	buildCIDRMatchClause func(...netip.Prefix) authz.Clause
	// buildMetadataMatchClause returns the clause for a metadata input matcher.
	// It is nil for all inputs except dynamic metadata.
	buildMetadataMatchClause func(*metadatav3.Metadata) (authz.Clause, error)
	// clauseForMissingInput matches the requests for which Envoy has no data
	// for this input and aborts the search. It is nil if that never happens.
	clauseForMissingInput authz.Clause
}

// translateInput determines which request attribute a matcher reads, such as a
// header or the source IP. ext is the matcher's "input" extension, for example
// an HttpRequestHeaderMatchInput.
//
// translateInput returns an error for some inputs that Envoy's RBAC filters
// accept. The client's port, the network namespace and the proxy's environment
// variables are not available in [authz.Request]. CEL attributes are not
// supported.
func (t *matcherTreeFlattener) translateInput(ext *corev3.TypedExtensionConfig) (*matcherTreeDataInput, error) {
	config := ext.GetTypedConfig()
	is := func(m proto.Message) bool { return config.MessageIs(m) }
	var key networkv3.FilterStateInput
	var header matcherv3.HttpRequestHeaderMatchInput
	var metadata networkv3.DynamicMetadataInput
	switch {
	case is(&header):
		if t.filterKind == networkLayer {
			return nil, fmt.Errorf("%w (headers are not available in a network filter)", errNotSupported)
		}
		if err := unpackExtension(config, &header); err != nil {
			return nil, err
		}
		return newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
			return &authz.Header{Name: header.GetHeaderName(), Pattern: p, Joined: true}
		}), nil
	case is(&metadata):
		if t.filterKind == networkLayer {
			return nil, fmt.Errorf("%w (Envoy does not support metadata in a network filter's matcher either)",
				errNotSupported)
		}
		return dynamicMetadataInput(&metadata, unpackExtension(config, &metadata))
	case is(&key):
		if err := unpackExtension(config, &key); err != nil {
			return nil, err
		}
		if key.GetField() != "" {
			return nil, unsupportedFieldError("field", "filter state can only be matched as a plain string")
		}
		return newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
			return &authz.FilterStateIs{Key: key.GetKey(), Pattern: p}
		}), nil
	case is(&networkv3.DestinationIPInput{}):
		return newIPAddressMatcherInput(authz.DestinationIP), unpackExtension(config, &networkv3.DestinationIPInput{})
	case is(&networkv3.SourceIPInput{}):
		// In Envoy this input, unlike the source_ip principal, uses trusted
		// forwarding headers.
		return newIPAddressMatcherInput(authz.RemoteIP), unpackExtension(config, &networkv3.SourceIPInput{})
	case is(&networkv3.DirectSourceIPInput{}):
		return newIPAddressMatcherInput(authz.DirectRemoteIP), unpackExtension(config, &networkv3.DirectSourceIPInput{})
	case is(&networkv3.DestinationPortInput{}):
		return destinationPortInput(), unpackExtension(config, &networkv3.DestinationPortInput{})
	case is(&networkv3.ServerNameInput{}):
		return serverNameInput(), unpackExtension(config, &networkv3.ServerNameInput{})
	case is(&sslv3.UriSanInput{}):
		return certificateInput(authz.URINames), unpackExtension(config, &sslv3.UriSanInput{})
	case is(&sslv3.DnsSanInput{}):
		return certificateInput(authz.DNSNames), unpackExtension(config, &sslv3.DnsSanInput{})
	case is(&sslv3.SubjectInput{}):
		return certificateInput(authz.Subject), unpackExtension(config, &sslv3.SubjectInput{})
	}
	return nil, unknownExtensionError(config)
}

// newStringAttributeDataInput returns a matcherTreeDataInput for a request
// attribute whose value is a string. A matcherTreeDataInput builds the policy
// clauses that test one attribute. The callback text returns a clause that
// matches the attribute against a pattern. Exact and IP range tests are derived
// from that callback.
func newStringAttributeDataInput(text func(authz.Pattern) authz.Clause) *matcherTreeDataInput {
	return &matcherTreeDataInput{
		buildPatternMatchClause: text,
		buildExactMatchClause:   func(s string) authz.Clause { return text(authz.Exact(s)) },
		buildCIDRMatchClause:    func(ranges ...netip.Prefix) authz.Clause { return text(authz.AddressIn(ranges...)) },
	}
}

// newIPAddressMatcherInput returns an input for an IP address, which Envoy
// compares in its canonical string form.
func newIPAddressMatcherInput(of authz.Address) *matcherTreeDataInput {
	in := newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
		return &authz.AddressText{Of: of, Pattern: p}
	})
	is := in.buildExactMatchClause
	in.buildExactMatchClause = func(s string) authz.Clause {
		if addr, err := netip.ParseAddr(s); err == nil && addr.Zone() == "" && addr.String() == s {
			return &authz.IP{Of: of, Range: netip.PrefixFrom(addr, addr.BitLen())}
		}
		return is(s)
	}
	in.buildCIDRMatchClause = func(ranges ...netip.Prefix) authz.Clause {
		var any authz.Or
		for _, r := range ranges {
			any = append(any, &authz.IP{Of: of, Range: r})
		}
		return any
	}
	return in
}

func destinationPortInput() *matcherTreeDataInput {
	in := newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
		return &authz.AddressText{Of: authz.DestinationIP, Port: true, Pattern: p}
	})
	is := in.buildExactMatchClause
	in.buildExactMatchClause = func(s string) authz.Clause {
		if port, err := strconv.ParseUint(s, 10, 16); err == nil && strconv.FormatUint(port, 10) == s {
			return &authz.DestinationPort{From: uint32(port), To: uint32(port) + 1}
		}
		return is(s)
	}
	return in
}

// serverNameInput returns an input for the TLS server name. An empty name is
// treated as absent.
func serverNameInput() *matcherTreeDataInput {
	in := newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
		return authz.And{&authz.Not{Clause: &authz.ServerName{Pattern: authz.Exact("")}}, &authz.ServerName{Pattern: p}}
	})
	in.buildExactMatchClause = func(s string) authz.Clause {
		if s == "" {
			return authz.Or{}
		}
		return &authz.ServerName{Pattern: authz.Exact(s)}
	}
	return in
}

// certificateInput returns a matcherTreeDataInput that tests names in the
// client's certificate. names selects the URI SANs, the DNS SANs or the
// subject. Multiple names are joined by commas before matching. If a connection
// without TLS reaches such a test, Envoy stops evaluating the matcher tree and
// denies the request.
func certificateInput(names authz.CertificateNames) *matcherTreeDataInput {
	in := newStringAttributeDataInput(func(p authz.Pattern) authz.Clause {
		return &authz.Certificate{Names: names, Joined: true, Pattern: p}
	})
	in.clauseForMissingInput = &authz.Not{Clause: &authz.Authenticated{}}
	return in
}

func dynamicMetadataInput(m *networkv3.DynamicMetadataInput, err error) (*matcherTreeDataInput, error) {
	if err != nil {
		return nil, err
	}
	var path []string
	for i, segment := range m.GetPath() {
		key, ok := segment.GetSegment().(*networkv3.DynamicMetadataInput_PathSegment_Key)
		if !ok {
			return nil, wrapFieldError(fmt.Sprintf("path[%d]", i),
				errors.New("each metadata path segment must have a key"))
		}
		path = append(path, key.Key)
	}
	return &matcherTreeDataInput{buildMetadataMatchClause: func(test *metadatav3.Metadata) (authz.Clause, error) {
		v, err := translateValueMatcher(test.GetValue())
		return &authz.MetadataIs{Filter: m.GetFilter(), Path: path, Value: v, Invert: test.GetInvert()},
			wrapFieldError("value", err)
	}}, nil
}
