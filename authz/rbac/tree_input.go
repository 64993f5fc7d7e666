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

// A dataInput is a request attribute that a matcher tree tests. Its functions
// build clauses on that attribute.
type dataInput struct {
	// patternClause returns a clause that matches if the attribute is present
	// and matches the pattern. It is nil if the attribute is not a string.
	patternClause func(authz.Pattern) authz.Clause
	// exactClause returns a clause that matches if the attribute is present and
	// equals the string.
	exactClause func(string) authz.Clause
	// cidrClause returns a clause that matches if the attribute is present and
	// is an IP address in one of the ranges.
	cidrClause func(...netip.Prefix) authz.Clause
	// buildMetadataMatchClause returns the clause for a metadata input matcher.
	// It is nil for all inputs except dynamic metadata.
	buildMetadataMatchClause func(*metadatav3.Metadata) (authz.Clause, error)
	// missing matches the requests for which Envoy has no data for this input
	// and aborts the search. It is nil if that never happens.
	missing authz.Clause
}

// translateInput determines which request attribute a matcher reads, such as a
// header or the source IP. ext is the matcher's "input" extension, for example
// an HttpRequestHeaderMatchInput.
//
// translateInput returns an error for some inputs that Envoy's RBAC filters
// accept. The client's port, the network namespace and the proxy's environment
// variables are not available in [authz.Request]. CEL attributes are not
// supported.
func (f *flattener) translateInput(ext *corev3.TypedExtensionConfig) (*dataInput, error) {
	config := ext.GetTypedConfig()
	is := func(m proto.Message) bool { return config.MessageIs(m) }
	var key networkv3.FilterStateInput
	var header matcherv3.HttpRequestHeaderMatchInput
	var metadata networkv3.DynamicMetadataInput
	switch {
	case is(&header):
		if f.filterKind == networkLayer {
			return nil, fmt.Errorf("%w (headers are not available in a network filter)", errNotSupported)
		}
		if err := unpackExtension(config, &header); err != nil {
			return nil, err
		}
		return stringInput(func(p authz.Pattern) authz.Clause {
			return &authz.Header{Name: header.GetHeaderName(), Pattern: p, Joined: true}
		}), nil
	case is(&metadata):
		if f.filterKind == networkLayer {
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
		return stringInput(func(p authz.Pattern) authz.Clause {
			return &authz.FilterStateIs{Key: key.GetKey(), Pattern: p}
		}), nil
	case is(&networkv3.DestinationIPInput{}):
		return addressInput(authz.DestinationIP), unpackExtension(config, &networkv3.DestinationIPInput{})
	case is(&networkv3.SourceIPInput{}):
		// In Envoy this input, unlike the source_ip principal, uses trusted
		// forwarding headers.
		return addressInput(authz.RemoteIP), unpackExtension(config, &networkv3.SourceIPInput{})
	case is(&networkv3.DirectSourceIPInput{}):
		return addressInput(authz.DirectRemoteIP), unpackExtension(config, &networkv3.DirectSourceIPInput{})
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

// stringInput returns a dataInput for a request attribute whose value is a
// string. A dataInput builds the policy clauses that test one attribute. The
// callback text returns a clause that matches the attribute against a pattern.
// Exact and IP range tests are derived from that callback.
func stringInput(text func(authz.Pattern) authz.Clause) *dataInput {
	return &dataInput{
		patternClause: text,
		exactClause:   func(s string) authz.Clause { return text(authz.Exact(s)) },
		cidrClause:    func(ranges ...netip.Prefix) authz.Clause { return text(authz.AddressIn(ranges...)) },
	}
}

// addressInput returns an input for an IP address, which Envoy compares in its
// canonical string form.
func addressInput(of authz.Address) *dataInput {
	in := stringInput(func(p authz.Pattern) authz.Clause {
		return &authz.AddressText{Of: of, Pattern: p}
	})
	is := in.exactClause
	in.exactClause = func(s string) authz.Clause {
		if addr, err := netip.ParseAddr(s); err == nil && addr.Zone() == "" && addr.String() == s {
			return &authz.IP{Of: of, Range: netip.PrefixFrom(addr, addr.BitLen())}
		}
		return is(s)
	}
	in.cidrClause = func(ranges ...netip.Prefix) authz.Clause {
		var any authz.Or
		for _, r := range ranges {
			any = append(any, &authz.IP{Of: of, Range: r})
		}
		return any
	}
	return in
}

func destinationPortInput() *dataInput {
	in := stringInput(func(p authz.Pattern) authz.Clause {
		return &authz.AddressText{Of: authz.DestinationIP, Port: true, Pattern: p}
	})
	is := in.exactClause
	in.exactClause = func(s string) authz.Clause {
		if port, err := strconv.ParseUint(s, 10, 16); err == nil && strconv.FormatUint(port, 10) == s {
			return &authz.DestinationPort{From: uint32(port), To: uint32(port) + 1}
		}
		return is(s)
	}
	return in
}

// serverNameInput returns an input for the TLS server name. An empty name is
// treated as absent.
func serverNameInput() *dataInput {
	in := stringInput(func(p authz.Pattern) authz.Clause {
		return authz.And{&authz.Not{Clause: &authz.ServerName{Pattern: authz.Exact("")}}, &authz.ServerName{Pattern: p}}
	})
	in.exactClause = func(s string) authz.Clause {
		if s == "" {
			return authz.Or{}
		}
		return &authz.ServerName{Pattern: authz.Exact(s)}
	}
	return in
}

// certificateInput returns a dataInput that tests names in the client's
// certificate. names selects the URI SANs, the DNS SANs or the subject.
// Multiple names are joined by commas before matching. If a connection without
// TLS reaches such a test, Envoy stops evaluating the matcher tree and denies
// the request.
func certificateInput(names authz.CertificateNames) *dataInput {
	in := stringInput(func(p authz.Pattern) authz.Clause {
		return &authz.Certificate{Names: names, Joined: true, Pattern: p}
	})
	in.missing = &authz.Not{Clause: &authz.Authenticated{}}
	return in
}

func dynamicMetadataInput(m *networkv3.DynamicMetadataInput, err error) (*dataInput, error) {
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
	return &dataInput{buildMetadataMatchClause: func(test *metadatav3.Metadata) (authz.Clause, error) {
		v, err := translateValueMatcher(test.GetValue())
		return &authz.MetadataIs{Filter: m.GetFilter(), Path: path, Value: v, Invert: test.GetInvert()},
			wrapFieldError("value", err)
	}}, nil
}
