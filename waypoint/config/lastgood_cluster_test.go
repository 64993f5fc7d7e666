package config

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
)

// requireLastGoodVersionInUse verifies that the report r lists exactly one
// resource whose update was not applied, and that the resource keeps serving
// its last valid version. It returns the report's entry for that resource.
func requireLastGoodVersionInUse(t *testing.T, r *Report) UnappliedResource {
	t.Helper()
	if len(r.Unapplied) != 1 {
		t.Fatalf("unapplied resources = %+v, want one", r.Unapplied)
	}
	if !r.Unapplied[0].ServesLastGood {
		t.Fatalf("unapplied resource %+v does not serve its last good version", r.Unapplied[0])
	}
	if r.Unapplied[0].Reason == "" {
		t.Fatalf("unapplied resource %+v has no reason", r.Unapplied[0])
	}
	return r.Unapplied[0]
}

// TestUnsupportedClusterKeepsLastGoodVersion verifies that a cluster with an
// unsupported update keeps its previous version and still receives new
// endpoints.
func TestUnsupportedClusterKeepsLastGoodVersion(t *testing.T) {
	c, res := New(fakeOptions()), loadSampleResources(t)
	good, _ := c.Compile(res)
	editResource(t, res.Clusters, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.ClusterDiscoveryType = &clusterv3.Cluster_ClusterType{
			ClusterType: &clusterv3.Cluster_CustomClusterType{Name: "typo"},
		}
	})
	editResource(t, res.Endpoints, helloworldClusterName, &endpointv3.ClusterLoadAssignment{},
		func(m *endpointv3.ClusterLoadAssignment) {
			m.Endpoints[0].LbEndpoints = m.Endpoints[0].LbEndpoints[:1]
		})
	config, report := c.Compile(res)
	if x := config.Clusters[helloworldClusterName]; x.ConfigErr != nil || len(x.Endpoints) != 1 {
		t.Errorf("cluster = %+v, want the last good EDS settings with the one new endpoint", x)
	} else if c.clusters[helloworldClusterName].settings.discoveryType !=
		clusterv3.Cluster_EDS {
		t.Errorf("discovery type = %v, want EDS", c.clusters[helloworldClusterName].settings.discoveryType)
	} else if len(good.Clusters[helloworldClusterName].Endpoints) != 2 {
		t.Errorf("the earlier configuration has endpoints %+v, want its two", good.Clusters[helloworldClusterName].Endpoints)
	}
	if b := requireLastGoodVersionInUse(t, report); b.TypeURL != TypeCluster || b.Name != helloworldClusterName {
		t.Errorf("unapplied resource = %+v, want cluster %v", b, helloworldClusterName)
	}
	delete(res.Clusters, helloworldClusterName)
	if config, report = c.Compile(res); config.Clusters[helloworldClusterName] != nil || len(report.Unapplied) > 0 {
		t.Error("a deleted cluster is still compiled or reported, want it removed")
	}
}

// TestClusterWaitsForItsSecret verifies that a cluster whose newest version
// needs a missing secret keeps its previous version until the secret arrives.
func TestClusterWaitsForItsSecret(t *testing.T) {
	available := false
	o := fakeOptions()
	o.CheckSecret = func(name string) error {
		if name == "file-root:/missing.pem" && !available {
			return errors.New("no such file")
		}
		return nil
	}
	c, res := New(o), loadSampleResources(t)
	c.Compile(res)
	editResource(t, res.Clusters, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		tls := &corev3.TransportSocket{Name: "tls",
			ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: testutil.Any(&tlsv3.UpstreamTlsContext{
				CommonTlsContext: &tlsv3.CommonTlsContext{
					ValidationContextType: &tlsv3.CommonTlsContext_ValidationContextSdsSecretConfig{
						ValidationContextSdsSecretConfig: &tlsv3.SdsSecretConfig{Name: "file-root:/missing.pem"}},
				}})}}
		m.TransportSocketMatches = append(m.TransportSocketMatches,
			&clusterv3.Cluster_TransportSocketMatch{Name: "new", TransportSocket: tls})
	})
	config, report := c.CompileIncrementally(res, Changes{TypeCluster: {helloworldClusterName}}), c.Report()
	checkProblemReportIsComplete(t, c)
	b := requireLastGoodVersionInUse(t, report)
	if !strings.Contains(b.Reason, "missing.pem") || config.Clusters[helloworldClusterName].ConfigErr != nil {
		t.Errorf("unapplied resource = %+v, want a reason that names missing.pem, and the cluster still in use", b)
	}
	if !slices.ContainsFunc(c.SecretNames(), func(s SecretRef) bool { return s.Name == "file-root:/missing.pem" }) {
		t.Error("SecretNames() lacks file-root:/missing.pem, want it listed")
	}
	held := config.Clusters[helloworldClusterName]
	if config = c.CompileIncrementally(res, Changes{}); config.Clusters[helloworldClusterName] != held {
		t.Error("the cluster was recompiled without a change, want the held version")
	}
	available = true
	config = c.CompileIncrementally(res, Changes{})
	report = c.Report()
	checkProblemReportIsComplete(t, c)
	// The endpoints now fail for an unrelated reason: this TLS socket replaces
	// the socket that passes their destination to the tunnel.
	if slices.ContainsFunc(report.Unapplied, func(b UnappliedResource) bool {
		return b.ServesLastGood
	}) ||
		config.Clusters[helloworldClusterName] == held {
		t.Errorf("unapplied resources after the secret arrived = %+v, want the new cluster applied",
			report.Unapplied)
	}
}

// TestUnsupportedListenerFailsClosed verifies that an unsupported listener
// option fails the whole listener even if an earlier version worked, because
// the option might deny connections. istiod is notified.
func TestUnsupportedListenerFailsClosed(t *testing.T) {
	typo := &listenerv3.ListenerFilter{
		Name:       "typo",
		ConfigType: &listenerv3.ListenerFilter_TypedConfig{TypedConfig: newEmptyFilterConfigOfType(t, "example.com.Typo")},
	}
	for _, name := range []string{"main_internal", "connect_terminate", "connect_originate"} {
		c, res := New(fakeOptions()), loadSampleResources(t)
		c.Compile(res)
		editResource(t, res.Listeners, name, &listenerv3.Listener{}, func(l *listenerv3.Listener) {
			l.ListenerFilters = append(l.ListenerFilters, typo)
		})
		config, report := c.Compile(res)
		fresh, _ := New(fakeOptions()).Compile(res)
		if got, want := dumpConfig(config), dumpConfig(fresh); got != want {
			t.Errorf("%s: the config differs from a freshly compiled one: %s", name, golden.Diff(got, want))
		}
		if !slices.ContainsFunc(report.Unapplied, func(b UnappliedResource) bool {
			return b.Name == name && b.ShouldReportToIstiod && !b.ServesLastGood && strings.Contains(b.Reason, "typo")
		}) {
			t.Errorf(`unapplied resources = %+v, want %s reported to istiod for "typo" and failing closed`,
				report.Unapplied, name)
		}
	}
}

// TestTunnelWaitsForItsSecret verifies that endpoints that are reached through
// an HBONE tunnel are recompiled when the tunnel's TLS secret arrives, although
// their own xDS resources did not change.
func TestTunnelWaitsForItsSecret(t *testing.T) {
	available := false
	o := fakeOptions()
	o.CheckSecret = func(name string) error {
		if name == "new-root" && !available {
			return errors.New("it has not come")
		}
		return nil
	}
	c, res := New(o), loadSampleResources(t)
	c.Compile(res)
	editResource(t, res.Clusters, "connect_originate", &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.TransportSocket = &corev3.TransportSocket{Name: "tls",
			ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: testutil.Any(&tlsv3.UpstreamTlsContext{
				CommonTlsContext: &tlsv3.CommonTlsContext{
					ValidationContextType: &tlsv3.CommonTlsContext_ValidationContextSdsSecretConfig{
						ValidationContextSdsSecretConfig: &tlsv3.SdsSecretConfig{Name: "new-root"}},
				}})}}
	})
	trusts := func(config *compiled.Config) []string {
		for _, h := range config.Clusters[helloworldClusterName].Endpoints[0].Hops {
			if h.TLS != nil {
				return tlsSecretNames(h.TLS.Context)
			}
		}
		return nil
	}
	p := c.CompileIncrementally(res, Changes{TypeCluster: {"connect_originate"}})
	if got := trusts(p); slices.Contains(got, "new-root") || len(got) == 0 {
		t.Errorf("trusted roots before the secret arrived = %v, want the old ones", got)
	}
	available = true
	if p = c.CompileIncrementally(res, Changes{}); !slices.Equal(trusts(p), []string{"new-root"}) {
		t.Errorf("trusted roots after the secret arrived = %v, want [new-root]", trusts(p))
	}
}

// setClientCertificate makes the hello5000 cluster originate TLS with the
// client certificate in the named secret.
func setClientCertificate(t *testing.T, res Resources, certificate string) {
	editResource(t, res.Clusters, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		inner := testutil.Any(&tlsv3.UpstreamTlsContext{CommonTlsContext: &tlsv3.CommonTlsContext{
			TlsCertificateSdsSecretConfigs: []*tlsv3.SdsSecretConfig{{Name: certificate}},
			ValidationContextType: &tlsv3.CommonTlsContext_ValidationContext{
				ValidationContext: &tlsv3.CertificateValidationContext{
					TrustedCa: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: "root"}}},
			}}})
		m.TransportSocket = &corev3.TransportSocket{Name: "internal_upstream",
			ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: testutil.Any(
				&internalv3.InternalUpstreamTransport{
					PassthroughMetadata: []*internalv3.InternalUpstreamTransport_MetadataValueSource{{
						Kind: &metadatav3.MetadataKind{
							Kind: &metadatav3.MetadataKind_Host_{Host: &metadatav3.MetadataKind_Host{}},
						},
						Name: "envoy.filters.listener.original_dst",
					}},
					TransportSocket: &corev3.TransportSocket{
						Name:       "tls",
						ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: inner},
					}})}}
	})
}

// firstEndpointTLSSecretNames returns the names of the secrets used for TLS to
// the first endpoint of the helloworld test cluster in config. It ignores the
// TLS of an enclosing HBONE tunnel, and returns nil if the connection to the
// endpoint itself has no TLS.
func firstEndpointTLSSecretNames(config *compiled.Config) []string {
	hops := config.Clusters[helloworldClusterName].Endpoints[0].Hops
	if t := hops[len(hops)-1].TLS; t != nil {
		return tlsSecretNames(t.Context)
	}
	return nil
}

// TestSecretWaitTimesOut tests a cluster update whose new TLS settings need a
// secret that never arrives. The update must take effect after the same timeout
// as in Envoy. If the update changes only the client certificate, there is no
// timeout, and the old certificate stays in use.
func TestSecretWaitTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := fakeOptions()
		o.CheckSecret = func(name string) error {
			if strings.HasPrefix(name, "missing") {
				return errors.New("it has not come")
			}
			return nil
		}
		c, res := New(o), loadSampleResources(t)
		c.Compile(res)
		push := func() *compiled.Config {
			config := c.CompileIncrementally(res, Changes{TypeCluster: {helloworldClusterName}})
			return config
		}
		setClientCertificate(t, res, "missing")
		if got := firstEndpointTLSSecretNames(push()); got != nil {
			t.Errorf("secrets in use right after the push = %v, want none", got)
		}
		wait := time.Until(c.NextWarmingDeadline())
		time.Sleep(wait / 2)
		setClientCertificate(t, res, "missing too") // does not restart the wait
		push()
		time.Sleep(wait / 2)
		if !c.NextWarmingDeadline().Equal(time.Now()) {
			t.Errorf("the warming deadline is in %v, want it now", time.Until(c.NextWarmingDeadline()))
		}
		p := c.CompileIncrementally(res, Changes{})
		if !slices.Equal(firstEndpointTLSSecretNames(p), []string{"missing too"}) || wait != secretWaitTimeout {
			t.Errorf(`secrets in use after %v = %v, want "missing too" after %v`,
				wait, firstEndpointTLSSecretNames(p), secretWaitTimeout)
		}
		if !c.NextWarmingDeadline().IsZero() {
			t.Error("NextWarmingDeadline() is set, want zero")
		}
		setClientCertificate(t, res, "there")
		push()
		setClientCertificate(t, res, "missing")
		got := firstEndpointTLSSecretNames(push())
		if !slices.Equal(got, []string{"there"}) || !c.NextWarmingDeadline().IsZero() {
			t.Errorf("another certificate of ours is missing: %v until %v", got, c.NextWarmingDeadline())
		}
	})
}

// TestClusterKeptAtOldVersionStillGetsNewTLSSettings verifies that a cluster
// that keeps its last good version still adopts the newest security settings.
func TestClusterKeptAtOldVersionStillGetsNewTLSSettings(t *testing.T) {
	c, res := New(fakeOptions()), loadSampleResources(t)
	c.Compile(res)
	setClientCertificate(t, res, "there")
	editResource(t, res.Clusters, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.Filters = []*clusterv3.Filter{{Name: "unknown", TypedConfig: newEmptyFilterConfigOfType(t, "example.com.Typo")}}
	})
	config, report := c.Compile(res)
	requireLastGoodVersionInUse(t, report)
	if !slices.Equal(firstEndpointTLSSecretNames(config), []string{"there"}) ||
		config.Clusters[helloworldClusterName].ConfigErr != nil {
		t.Errorf(`secrets in use = %v with ConfigErr %v, want "there" and no error`,
			firstEndpointTLSSecretNames(config), config.Clusters[helloworldClusterName].ConfigErr)
	}
	editResource(t, res.Clusters, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.TransportSocket = &corev3.TransportSocket{
			Name: "odd",
			ConfigType: &corev3.TransportSocket_TypedConfig{
				TypedConfig: newEmptyFilterConfigOfType(t, "example.com.Typo"),
			},
		}
	})
	if config, _ = c.Compile(res); config.Clusters[helloworldClusterName].ConfigErr == nil {
		t.Error("the cluster has no ConfigErr despite unusable TLS settings, want it to fail closed")
	}
}
