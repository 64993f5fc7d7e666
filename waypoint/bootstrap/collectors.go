package bootstrap

import (
	"cmp"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
	meshv1 "istio.io/api/mesh/v1alpha1"
	networking "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// These are the names of the clusters that Istio's agent writes into Envoy's
// bootstrap file. istiod's access log configuration refers to the second.
const (
	zipkinCluster    = "zipkin"
	accessLogCluster = "envoy_accesslog_service"
)

// Collectors holds the telemetry collectors that ProxyConfig names. istiod sends
// no clusters for them.
type Collectors struct {
	Clusters []*compiled.Cluster
	// Tracer applies to listeners that enable tracing without a provider. It is
	// nil unless ProxyConfig has a Zipkin address.
	Tracer *tracev3.Tracing_Http
}

// ReadCollectors returns the collectors in pc, given the environment variables
// env. A collector with invalid settings is left out and reported.
func ReadCollectors(pc *meshv1.ProxyConfig, env map[string]string) (Collectors, []SettingReport) {
	r := &collectorReader{env: env}
	var out Collectors
	switch tracing := pc.GetTracing(); tracer := tracing.GetTracer().(type) {
	case nil:
	case *meshv1.Tracing_Zipkin_:
		c := r.cluster(zipkinCluster, "ProxyConfig.tracing.zipkin.address", tracer.Zipkin.GetAddress())
		if c != nil {
			r.addTLS(c, "ProxyConfig.tracing.tlsSettings", tracing.GetTlsSettings(), "tracer")
			out.Clusters = append(out.Clusters, c)
			out.Tracer = zipkinTracer()
		}
	default:
		m := tracing.ProtoReflect()
		name := m.WhichOneof(m.Descriptor().Oneofs().ByName("tracer")).JSONName()
		r.reports.add(true, "ProxyConfig.tracing."+name, "(set)",
			"this tracer is not supported; send spans to the collector's Zipkin or OpenTelemetry port")
	}
	logs := pc.GetEnvoyAccessLogService()
	if c := r.cluster(accessLogCluster, "ProxyConfig.envoyAccessLogService.address", logs.GetAddress()); c != nil {
		c.Protocol = compiled.UpstreamHTTP2
		c.TCPKeepalive = collectorKeepalive(logs.GetTcpKeepalive())
		r.addTLS(c, "ProxyConfig.envoyAccessLogService.tlsSettings", logs.GetTlsSettings(), accessLogCluster)
		out.Clusters = append(out.Clusters, c)
	}
	return out, r.reports
}

// zipkinTracer returns the tracer that Istio's agent configures.
func zipkinTracer() *tracev3.Tracing_Http {
	// Marshaling fails only for strings that are not UTF-8.
	config, _ := anypb.New(&tracev3.ZipkinConfig{
		CollectorCluster:         zipkinCluster,
		CollectorEndpoint:        "/api/v2/spans",
		CollectorEndpointVersion: tracev3.ZipkinConfig_HTTP_JSON,
		TraceId_128Bit:           true,
		SharedSpanContext:        wrapperspb.Bool(false),
	})
	return &tracev3.Tracing_Http{
		Name:       "envoy.tracers.zipkin",
		ConfigType: &tracev3.Tracing_Http_TypedConfig{TypedConfig: config},
	}
}

type collectorReader struct {
	env     map[string]string
	reports settingReportList
}

// cluster returns a plaintext cluster for address, which is the value of the
// given setting. It returns nil if address is empty or invalid.
func (r *collectorReader) cluster(name, setting, address string) *compiled.Cluster {
	if address == "" {
		return nil
	}
	host, port, err := r.parseAddress(address)
	if err != nil {
		r.reports.add(true, setting, address, err.Error()+"; nothing is sent to this collector")
		return nil
	}
	return &compiled.Cluster{
		Name: name,
		Warm: true,
		LB:   compiled.LBConfig{Policy: compiled.RoundRobin},
		DNS: &compiled.DNS{
			Names: []compiled.DNSName{
				{Host: host, Port: port, Template: compiled.Endpoint{Weight: 1, Hostname: host}},
			},
			RefreshRate: 30 * time.Second, // Istio's value for Zipkin
			RespectTTL:  true,
			Family:      r.dnsFamily(),
		},
	}
}

// dnsFamily prefers the IP family of the pod. As in Istio's bootstrap, each
// address of a collector is an endpoint, so the others would lose their share.
func (r *collectorReader) dnsFamily() clusterv3.Cluster_DnsLookupFamily {
	if ip, err := netip.ParseAddr(r.env["INSTANCE_IP"]); err == nil && ip.Unmap().Is6() {
		return clusterv3.Cluster_AUTO // prefers IPv6
	}
	return clusterv3.Cluster_V4_PREFERRED
}

func (r *collectorReader) parseAddress(address string) (string, uint16, error) {
	host, portText, err := net.SplitHostPort(address)
	port, portErr := strconv.ParseUint(portText, 10, 16)
	if err != nil || portErr != nil || host == "" || port == 0 {
		return "", 0, errors.New("must be host:port")
	}
	// Istio expands this variable itself, for collectors that run on each node.
	if host == "$(HOST_IP)" {
		host = r.env["HOST_IP"]
		if host == "" {
			return "", 0, errors.New("HOST_IP is not set")
		}
	}
	return host, uint16(port), nil
}

// addTLS makes c use the TLS settings s, which are the value of the given
// setting. meshSNI is the default server name for ISTIO_MUTUAL.
func (r *collectorReader) addTLS(c *compiled.Cluster, setting string, s *networking.ClientTLSSettings, meshSNI string) {
	common := &tlsv3.CommonTlsContext{}
	ctx := &tlsv3.UpstreamTlsContext{Sni: s.GetSni(), CommonTlsContext: common}
	if c.Protocol == compiled.UpstreamHTTP2 {
		common.AlpnProtocols = []string{"h2"}
	}
	var certificate, roots string // names of secrets
	if file := cmp.Or(r.env["ISTIO_META_TLS_CLIENT_ROOT_CERT"], s.GetCaCertificates()); file != "" {
		roots = "file-root:" + file
	}
	switch s.GetMode() {
	case networking.ClientTLSSettings_SIMPLE:
	case networking.ClientTLSSettings_MUTUAL:
		chain := cmp.Or(r.env["ISTIO_META_TLS_CLIENT_CERT_CHAIN"], s.GetClientCertificate())
		key := cmp.Or(r.env["ISTIO_META_TLS_CLIENT_KEY"], s.GetPrivateKey())
		if chain != "" && key != "" {
			certificate = "file-cert:" + chain + "~" + key
		}
	case networking.ClientTLSSettings_ISTIO_MUTUAL:
		certificate = identity.WorkloadSecret
		roots = identity.TrustBundleSecretName
		ctx.Sni = cmp.Or(ctx.Sni, meshSNI)
		if c.Protocol == compiled.UpstreamHTTP2 {
			common.AlpnProtocols = []string{"istio", "h2"}
		}
	default:
		return
	}
	if s.GetCredentialName() != "" {
		r.reports.add(true, setting+".credentialName", s.GetCredentialName(),
			"Istio does not read a Secret for this collector; mount the files instead")
	}
	if certificate != "" {
		common.TlsCertificateSdsSecretConfigs = []*tlsv3.SdsSecretConfig{{Name: certificate}}
	}
	switch {
	case roots != "" || len(s.GetSubjectAltNames()) > 0:
		common.ValidationContextType = validationContext(cmp.Or(roots, "file-root:system"), s.GetSubjectAltNames())
	case !s.GetInsecureSkipVerify().GetValue():
		r.reports.add(true, setting+".caCertificates", "", "is not set, so the collector's certificate is not verified")
	}
	c.DNS.Names[0].Template.Hops = []compiled.Hop{{TLS: &compiled.ClientTLS{Key: "collector " + c.Name, Context: ctx}}}
}

// validationContext accepts the certificates that the secret roots trusts. If
// names is not empty, a certificate must also have one of those names.
func validationContext(roots string, names []string) *tlsv3.CommonTlsContext_CombinedValidationContext {
	v := &tlsv3.CertificateValidationContext{}
	for _, name := range names {
		v.MatchSubjectAltNames = append(v.MatchSubjectAltNames,
			&matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: name}})
	}
	return &tlsv3.CommonTlsContext_CombinedValidationContext{
		CombinedValidationContext: &tlsv3.CommonTlsContext_CombinedCertificateValidationContext{
			DefaultValidationContext:         v,
			ValidationContextSdsSecretConfig: &tlsv3.SdsSecretConfig{Name: roots},
		},
	}
}

func collectorKeepalive(k *networking.ConnectionPoolSettings_TCPSettings_TcpKeepalive) *net.KeepAliveConfig {
	if k == nil {
		return nil
	}
	positive := func(n int64) *wrapperspb.UInt32Value {
		if n <= 0 {
			return nil
		}
		return wrapperspb.UInt32(uint32(n))
	}
	return xdsvalue.TCPKeepalive(positive(k.GetTime().GetSeconds()), positive(k.GetInterval().GetSeconds()),
		positive(int64(k.GetProbes())))
}
