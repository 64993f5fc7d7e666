package controlplane

import (
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// commonTLSContext returns the TLS context for both ends of HBONE: TLS 1.3,
// HTTP/2 and the workload certificate. The peer's identity must be in the trust
// domain or start with one of prefixes.
func commonTLSContext(prefixes ...string) *tlsv3.CommonTlsContext {
	sans := []*tlsv3.SubjectAltNameMatcher{}
	for _, p := range append([]string{istioname.Scheme + manifests.TrustDomain + "/"}, prefixes...) {
		sans = append(sans, &tlsv3.SubjectAltNameMatcher{
			SanType: tlsv3.SubjectAltNameMatcher_URI,
			Matcher: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: p}},
		})
	}
	return &tlsv3.CommonTlsContext{
		TlsParams: &tlsv3.TlsParameters{
			TlsMinimumProtocolVersion: tlsv3.TlsParameters_TLSv1_3,
			TlsMaximumProtocolVersion: tlsv3.TlsParameters_TLSv1_3,
		},
		TlsCertificateSdsSecretConfigs: []*tlsv3.SdsSecretConfig{agentSDSConfig("default")},
		ValidationContextType: &tlsv3.CommonTlsContext_CombinedValidationContext{
			CombinedValidationContext: &tlsv3.CommonTlsContext_CombinedCertificateValidationContext{
				DefaultValidationContext:         &tlsv3.CertificateValidationContext{MatchTypedSubjectAltNames: sans},
				ValidationContextSdsSecretConfig: agentSDSConfig("ROOTCA"),
			},
		},
		AlpnProtocols: []string{"h2"},
	}
}

// agentSDSConfig returns a reference to the named secret, which the proxy's
// local agent provides over SDS.
func agentSDSConfig(name string) *tlsv3.SdsSecretConfig {
	return &tlsv3.SdsSecretConfig{
		Name: name,
		SdsConfig: &corev3.ConfigSource{
			ConfigSourceSpecifier: &corev3.ConfigSource_ApiConfigSource{ApiConfigSource: &corev3.ApiConfigSource{
				ApiType:                   corev3.ApiConfigSource_GRPC,
				TransportApiVersion:       corev3.ApiVersion_V3,
				SetNodeOnFirstMessageOnly: true,
				GrpcServices:              []*corev3.GrpcService{grpcService("sds-grpc", "")},
			}},
			InitialFetchTimeout: durationpb.New(0),
			ResourceApiVersion:  corev3.ApiVersion_V3,
		},
	}
}

func grpcService(cluster, authority string) *corev3.GrpcService {
	return &corev3.GrpcService{TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
		EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: cluster, Authority: authority},
	}}
}

func (b *xdsBuilder) upstreamTLS(prefixes ...string) *corev3.TransportSocket {
	return b.transportSocket("tls", &tlsv3.UpstreamTlsContext{CommonTlsContext: commonTLSContext(prefixes...)})
}

func (b *xdsBuilder) downstreamTLS() *corev3.TransportSocket {
	return b.transportSocket("tls", &tlsv3.DownstreamTlsContext{
		CommonTlsContext:         commonTLSContext(),
		RequireClientCertificate: wrapperspb.Bool(true),
	})
}
