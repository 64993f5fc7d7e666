package config

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	proxyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/proxy_protocol/v3"
	rawv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/raw_buffer/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
)

// A transportSocket is a compiled upstream transport socket.
type transportSocket struct {
	// layers lists the socket's layers in wire order. A PROXY header is sent in
	// plaintext before TLS starts.
	layers []compiled.Hop
	// passthrough lists the endpoint metadata namespaces that are passed to an
	// internal listener.
	passthrough []string
	secrets     []SecretRef
	warnings    []string
	// configErr, if non-nil, is the reason why the socket must not be used.
	configErr error
	// handshakeErr, if non-nil, is the reason why every TLS handshake would fail.
	// It affects only the endpoints that select the socket.
	handshakeErr error
}

// isInPassthroughMetadata reports whether namespace is listed in the transport
// socket's passthrough_metadata. An internal listener can read an endpoint's
// metadata only in the listed namespaces.
func (t *transportSocket) isInPassthroughMetadata(namespace string) bool {
	return slices.Contains(t.passthrough, namespace)
}

// sendsProxyProtocolHeader reports whether the socket sends a PROXY protocol
// header.
func (t *transportSocket) sendsProxyProtocolHeader() bool {
	return slices.ContainsFunc(t.layers, func(h compiled.Hop) bool {
		return h.ProxyProtocol != compiled.NoProxyProtocol
	})
}

// isRawBufferByName reports whether ts selects plaintext by its name, which Envoy
// looks up if a socket has no configuration.
func isRawBufferByName(ts *corev3.TransportSocket) bool {
	name := ts.GetName()
	return ts.GetTypedConfig() == nil && (name == "envoy.transport_sockets.raw_buffer" || name == "raw_buffer")
}

// compileSocket compiles the upstream transport socket ts. A nil ts means
// plaintext.
func (d *anyDecoder) compileSocket(ts *corev3.TransportSocket) *transportSocket {
	t := &transportSocket{}
	if ts == nil || isRawBufferByName(ts) {
		return t
	}
	if ts.GetTypedConfig() == nil {
		t.configErr = fmt.Errorf("transport_socket %q has no typed_config", ts.GetName())
		return t
	}
	e, err := d.unpack(ts.GetTypedConfig())
	if err != nil {
		t.configErr = fmt.Errorf("transport_socket.typed_config: %w", err)
		return t
	}
	switch m := e.Message.(type) {
	case *rawv3.RawBuffer:
	case *tlsv3.UpstreamTlsContext:
		t.layers = []compiled.Hop{{TLS: &compiled.ClientTLS{Key: protoContentKey(m), Context: m}}}
		t.warnings = identity.TLSWarnings(m.GetCommonTlsContext())
		t.handshakeErr = identity.CheckClientParams(m.GetCommonTlsContext().GetTlsParams())
		t.secrets = referencedSecrets(m.GetCommonTlsContext())
	case *internalv3.InternalUpstreamTransport:
		return d.compileInternalUpstream(m)
	case *proxyv3.ProxyProtocolUpstreamTransport:
		inner := d.compileSocket(m.GetTransportSocket())
		v := compiled.ProxyV1
		if m.GetConfig().GetVersion() == corev3.ProxyProtocolConfig_V2 {
			v = compiled.ProxyV2
		}
		inner.layers = append([]compiled.Hop{{ProxyProtocol: v}}, inner.layers...)
		return inner
	default:
		t.configErr = fmt.Errorf("transport_socket %q: %s is not supported", ts.GetName(), e.TypeName)
	}
	return t
}

// compileDownstreamTLS compiles a filter chain's transport socket, and returns
// its TLS context and the secrets that it needs. The context is nil for
// plaintext.
func (d *anyDecoder) compileDownstreamTLS(ts *corev3.TransportSocket) (*compiled.ServerTLS, []SecretRef, error) {
	if ts == nil || isRawBufferByName(ts) {
		return nil, nil, nil
	}
	e, err := d.unpack(ts.GetTypedConfig())
	if err != nil {
		return nil, nil, fmt.Errorf("transport_socket.typed_config: %w", err)
	}
	if m, ok := e.Message.(*tlsv3.DownstreamTlsContext); ok {
		return &compiled.ServerTLS{Key: protoContentKey(m), Context: m}, referencedSecrets(m.GetCommonTlsContext()), nil
	}
	if e.TypeName == typeRawBuffer {
		return nil, nil, nil
	}
	return nil, nil, fmt.Errorf("transport_socket %q: %s is not supported", ts.GetName(), e.TypeName)
}

func (d *anyDecoder) compileInternalUpstream(m *internalv3.InternalUpstreamTransport) *transportSocket {
	t := d.compileSocket(m.GetTransportSocket())
	for _, p := range m.GetPassthroughMetadata() {
		switch p.GetKind().GetKind().(type) {
		case *metadatav3.MetadataKind_Host_:
			t.passthrough = append(t.passthrough, p.GetName())
		case *metadatav3.MetadataKind_Cluster_:
			// Only baggage reads cluster metadata across an internal
			// connection, and gowaypoint identifies peers without it.
		default:
			t.configErr = fmt.Errorf("passthrough_metadata %q: only the kinds host and cluster are supported",
				p.GetName())
		}
	}
	return t
}

// protoContentKey returns a key that is equal for messages with equal content.
func protoContentKey(m proto.Message) string {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	// This cannot happen for a decoded message. A unique key keeps it distinct
	// from all others.
	if err != nil {
		return fmt.Sprintf("%p", m)
	}
	sum := computeDigest(b)
	return hex.EncodeToString(sum[:])
}

// A SecretRef names an SDS secret that a TLS context needs.
type SecretRef struct {
	Name string
	// ServedByIstiod is true if istiod serves the secret (kubernetes://,
	// configmap://). Otherwise the secret belongs to the workload (default,
	// ROOTCA, file-*).
	ServedByIstiod bool
}

// referencedSecrets returns the SDS secrets that the TLS context c refers to.
func referencedSecrets(c *tlsv3.CommonTlsContext) (out []SecretRef) {
	roots := cmp.Or(c.GetValidationContextSdsSecretConfig(),
		c.GetCombinedValidationContext().GetValidationContextSdsSecretConfig())
	for _, s := range append(slices.Clip(c.GetTlsCertificateSdsSecretConfigs()), roots) {
		if s != nil {
			out = append(out, SecretRef{s.GetName(), s.GetSdsConfig().GetAds() != nil})
		}
	}
	return out
}

// A transportSocketMatch is one compiled entry of
// Cluster.transport_socket_matches.
type transportSocketMatch struct {
	name     string
	criteria map[string]string
	*transportSocket
}

// socketMatchNamespace is the endpoint metadata namespace that selects a
// transport socket.
const socketMatchNamespace = "envoy.transport_socket_match"

// socketForEndpoint returns the first transport socket whose criteria all match
// the metadata of ep, or the cluster's default socket if none does.
func (cs *clusterSettings) socketForEndpoint(ep *endpointv3.LbEndpoint) *transportSocket {
	have := ep.GetMetadata().GetFilterMetadata()[socketMatchNamespace].GetFields()
next:
	for _, m := range cs.socketMatches {
		for k, want := range m.criteria {
			if have[k] == nil || have[k].GetStringValue() != want {
				continue next
			}
		}
		return m.transportSocket
	}
	return cs.defaultSocket
}
