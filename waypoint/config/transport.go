package config

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	proxyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/proxy_protocol/v3"
	rawv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/raw_buffer/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
)

// transport is a compiled upstream transport socket.
type transportSocket struct {
	// hops are its layers in wire order: the PROXY header goes out first, in clear, then TLS.
	hops []compiled.Hop
	// hostMetadata are the namespaces of endpoint metadata that an internal listener gets to see.
	passthroughNamespaces []string
	secrets               []SecretRef
	// refused says why nothing may be sent over this socket.
	configErr error
}

// passes tells whether endpoint metadata of a namespace reaches the internal listener.
func (t *transportSocket) passesMetadata(namespace string) bool {
	return slices.Contains(t.passthroughNamespaces, namespace)
}

// tellsClient tells whether a PROXY header goes out first.
func (t *transportSocket) sendsProxyHeader() bool {
	return slices.ContainsFunc(t.hops, func(h compiled.Hop) bool { return h.ProxyProtocol != compiled.NoProxyProtocol })
}

// transport compiles a transport socket; nil is plaintext.
func (d *anyDecoder) compileTransportSocket(ts *corev3.TransportSocket) *transportSocket {
	t := &transportSocket{}
	if ts == nil {
		return t
	}
	if ts.GetTypedConfig() == nil {
		// Envoy looks a socket without a configuration up by name.
		switch ts.GetName() {
		case "envoy.transport_sockets.raw_buffer", "raw_buffer":
			return t
		}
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
		t.hops = []compiled.Hop{{TLS: &compiled.ClientTLS{Key: contentKey(m), Context: m}}}
		t.secrets = referencedSecrets(m.GetCommonTlsContext())
	case *internalv3.InternalUpstreamTransport:
		return d.compileInternalUpstream(m)
	case *proxyv3.ProxyProtocolUpstreamTransport:
		inner := d.compileTransportSocket(m.GetTransportSocket())
		v := compiled.ProxyV1
		if m.GetConfig().GetVersion() == corev3.ProxyProtocolConfig_V2 {
			v = compiled.ProxyV2
		}
		inner.hops = append([]compiled.Hop{{ProxyProtocol: v}}, inner.hops...)
		return inner
	default:
		t.configErr = fmt.Errorf("transport_socket %q: %s is not supported", ts.GetName(), e.Type)
	}
	return t
}

// downstreamTLS compiles the transport socket of a chain; nil, nil is plaintext.
func (d *anyDecoder) compileDownstreamTLS(ts *corev3.TransportSocket) (*compiled.ServerTLS, []SecretRef, error) {
	if ts == nil {
		return nil, nil, nil
	}
	e, err := d.unpack(ts.GetTypedConfig())
	if err != nil {
		return nil, nil, fmt.Errorf("transport_socket.typed_config: %w", err)
	}
	if m, ok := e.Message.(*tlsv3.DownstreamTlsContext); ok {
		return &compiled.ServerTLS{Key: contentKey(m), Context: m}, referencedSecrets(m.GetCommonTlsContext()), nil
	}
	if e.Type == typeRawBuffer {
		return nil, nil, nil
	}
	return nil, nil, fmt.Errorf("transport_socket %q: %s is not supported", ts.GetName(), e.Type)
}

func (d *anyDecoder) compileInternalUpstream(m *internalv3.InternalUpstreamTransport) *transportSocket {
	t := d.compileTransportSocket(m.GetTransportSocket())
	for _, p := range m.GetPassthroughMetadata() {
		switch p.GetKind().GetKind().(type) {
		case *metadatav3.MetadataKind_Host_:
			t.passthroughNamespaces = append(t.passthroughNamespaces, p.GetName())
		case *metadatav3.MetadataKind_Cluster_:
			// Only baggage reads cluster metadata across an internal connection; peers are known here without it.
		default:
			t.configErr = fmt.Errorf("passthrough_metadata %q: only the kinds host and cluster are supported",
				p.GetName())
		}
	}
	return t
}

// contentKey is equal for messages with equal content.
func contentKey(m proto.Message) string {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil { // cannot happen for a message that was decoded; a key of its own keeps it apart from all others
		return fmt.Sprintf("%p", m)
	}
	sum := digestOf(b)
	return hex.EncodeToString(sum[:])
}

// Secret is a secret that a TLS context needs.
type SecretRef struct {
	Name string
	// ADS: istiod has it (kubernetes://, configmap://). Otherwise it is one of the workload's own (default, ROOTCA, file-*).
	ADS bool
}

// secretsOf are the secrets that a TLS context asks for by name.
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

// socketMatch is one of Cluster.transport_socket_matches.
type socketMatch struct {
	name     string
	criteria map[string]string
	*transportSocket
}

// matchNamespace is where endpoints say which socket they want.
const socketMatchNamespace = "envoy.transport_socket_match"

// transportFor picks the socket of an endpoint: the first whose criteria all hold, else the cluster's own.
func (b *clusterBase) socketForEndpoint(ep *endpointv3.LbEndpoint) *transportSocket {
	have := ep.GetMetadata().GetFilterMetadata()[socketMatchNamespace].GetFields()
next:
	for _, m := range b.socketMatches {
		for k, want := range m.criteria {
			if have[k] == nil || have[k].GetStringValue() != want {
				continue next
			}
		}
		return m.transportSocket
	}
	return b.defaultSocket
}
