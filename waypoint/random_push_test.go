package waypoint_test

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/waypoint"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// For each random seed, the test sends pushesPerSeed configuration pushes, and
// each push configures servicesPerSeed Services. The product of the two is the
// number of configuration changes that one seed tests.
const (
	pushesPerSeed   = 5
	servicesPerSeed = 20
)

// TestUpdatedProxyBehavesLikeNewProxy verifies that a waypoint that received a
// push behaves like a new waypoint started with the same configuration. It
// pushes a series of random configurations while clients keep their connections
// open. After each push, it checks the following:
//
//   - Both waypoints return the same responses. In particular, the updated
//     waypoint allows no request that the new one denies.
//   - If the push changed only ignored features, the responses are the same as
//     before the push.
//   - If Envoy would reject a route, the new waypoint is started without that
//     route, and the updated waypoint must return the same response. Such a push
//     changes nothing else, because that would wait for the fix. See
//     [TestInvalidEditsNeverMixVersions].
//   - The TCP sessions, WebSockets, streams and POST requests that were in
//     flight passed each filter once. Each continues or is reset as
//     [configPushSimulation.expectedSessionOutcome] specifies.
//
// Runs with an odd seed use a very short drain time. Runs with an even seed use
// a drain time longer than the test, so traffic that both configurations allow
// must never fail.
//
// For a long run, set GOWAYPOINT_PAIRS=10000. To start at seed 1000 instead of
// 0, set GOWAYPOINT_PAIRS_FROM=1000. To repeat a failed seed, use -run
// TestUpdatedProxyBehavesLikeNewProxy/seed=7.
func TestUpdatedProxyBehavesLikeNewProxy(t *testing.T) {
	n, err := strconv.Atoi(cmp.Or(os.Getenv("GOWAYPOINT_PAIRS"), strconv.Itoa(testutil.Scaled(200))))
	testutil.NoError(t, err)
	from, err := strconv.Atoi(cmp.Or(os.Getenv("GOWAYPOINT_PAIRS_FROM"), "0"))
	testutil.NoError(t, err)
	total := map[string]int{}
	for seed := from; seed < from+max(1, n/(pushesPerSeed*servicesPerSeed)); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			ps := &configPushSimulation{
				t:                      t,
				rng:                    rand.New(rand.NewPCG(uint64(seed), 24)),
				scenarioCoverageCounts: total,
				pushes:                 min(pushesPerSeed, max(1, n/servicesPerSeed)),
				isDrainTimeoutShort:    seed%2 == 1,
			}
			ps.run()
		})
	}
	t.Log("pairs and answers:", total)
	kinds := []string{"served", "refused", "harmless", "mistake"}
	for kind := range sessionOpenFuncsByKind {
		kinds = append(kinds, kind+" "+string(sessionContinues), kind+" "+string(sessionIsReset))
	}
	for _, kind := range kinds {
		// Skip this check if only one seed was run.
		if total[kind] == 0 && total["pairs"] >= 200 {
			t.Errorf("no pair was of the kind %q", kind)
		}
	}
}

// A configPushSimulation holds the state of one waypoint that receives a
// sequence of random configurations.
type configPushSimulation struct {
	t                      *testing.T
	rng                    *rand.Rand
	scenarioCoverageCounts map[string]int
	services               []*serviceUnderTest
	isDrainTimeoutShort    bool
	pushes                 int
	filterCalls            *filterCallsPerRequest
	// connectTerminateFeatures is the current configuration of the
	// connect_terminate listener, which all tunnels pass through.
	// prevConnectTerminateFeatures is its configuration before the last push.
	connectTerminateFeatures, prevConnectTerminateFeatures listenerSettings
}

// A serviceUnderTest is one of the Services in the random configuration push
// test. It has an HTTP port and a TCP port, and holds the test clients that use
// them.
type serviceUnderTest struct {
	configFeatures, prevConfigFeatures listenerSettings
	// By protocol; connections are reused.
	httpClients               map[string]*http.Client
	lastResponseByTestRequest map[string]string       // by probe request
	echoSessionsByKind        map[string]*echoSession // by kind; nil if not admitted
}

func (ps *configPushSimulation) run() {
	m := ps.newMeshWithEchoBackends()
	if m.drainTime = time.Hour; ps.isDrainTimeoutShort {
		m.drainTime = time.Nanosecond
	}
	for range servicesPerSeed {
		ps.services = append(ps.services, &serviceUnderTest{configFeatures: ps.pickRandomServiceFeatures()})
	}
	ps.pushConfig(m, false)
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	h1, h2, long := m.newHBONEClient("sleep"), m.newHBONEClient("sleep"), map[string]*hboneClient{}
	for kind := range sessionOpenFuncsByKind {
		long[kind] = m.newHBONEClient("sleep")
	}
	for i, s := range ps.services {
		s.httpClients = map[string]*http.Client{
			"HTTP/1.1": h1.http1Client(serviceVIP(i) + ":5000"), "HTTP/2": h2.http2Client(serviceVIP(i) + ":5000"),
		}
		s.lastResponseByTestRequest = s.sendTestRequests(ps.t)
		s.echoSessionsByKind = map[string]*echoSession{}
		for kind := range sessionOpenFuncsByKind {
			s.openSession(kind, long[kind], i)
		}
	}
	for push := range ps.pushes {
		for _, s := range ps.services {
			s.prevConfigFeatures = s.configFeatures
			s.configFeatures = ps.randomlyChangeSettings(s.configFeatures)
		}
		ps.prevConnectTerminateFeatures = ps.connectTerminateFeatures
		if ps.rng.IntN(3) == 0 {
			ps.connectTerminateFeatures = ps.pickRandomHBONEFeatures()
		}
		ps.pushConfig(m, false)
		m.server.RecheckActiveStreams()
		ps.t.Run(fmt.Sprint("push=", push), func(t *testing.T) { ps.assertSameResultsAsNewProxy(t, long) })
		if ps.t.Failed() {
			return
		}
	}
}

// assertSameResultsAsNewProxy starts a second waypoint with the new
// configuration. It verifies that the clients that connected before the push
// get the same results as new clients of that waypoint.
func (ps *configPushSimulation) assertSameResultsAsNewProxy(t *testing.T, long map[string]*hboneClient) {
	fresh := (&configPushSimulation{t: t}).newMeshWithEchoBackends()
	ps.pushConfig(fresh, true)
	fresh.startWaypoint(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	c := fresh.newHBONEClient("sleep")
	for i, s := range ps.services {
		fresh := &serviceUnderTest{
			httpClients: map[string]*http.Client{
				"HTTP/1.1": c.http1Client(serviceVIP(i) + ":5000"), "HTTP/2": c.http2Client(serviceVIP(i) + ":5000"),
			},
		}
		want, got := fresh.sendTestRequests(t), s.sendTestRequests(t)
		mistake, same := s.configFeatures.hasFeatureWithSupportLevel(featureInvalid),
			s.configFeatures.describeAppliedSettings() == s.prevConfigFeatures.describeAppliedSettings() &&
				!s.prevConfigFeatures.hasFeatureWithSupportLevel(featureInvalid) &&
				ps.connectTerminateFeatures.describeAppliedSettings() ==
					ps.prevConnectTerminateFeatures.describeAppliedSettings()
		for q, w := range want {
			g := got[q]
			switch {
			case g != w:
				t.Errorf("service %d, %s = %s, want a fresh waypoint's %s\nbefore %v\nnow %v\nCONNECT %v",
					i, q, g, w, s.prevConfigFeatures, s.configFeatures, ps.connectTerminateFeatures)
			case same && g != s.lastResponseByTestRequest[q]:
				t.Errorf("service %d, %s = %s, want %s as before the push\nbefore %v\nnow %v\nCONNECT %v", i, q, g,
					s.lastResponseByTestRequest[q], s.prevConfigFeatures, s.configFeatures, ps.connectTerminateFeatures)
			}
			ps.scenarioCoverageCounts[map[bool]string{true: "served", false: "refused"}[strings.HasPrefix(want[q], "200 ")]]++
		}
		s.lastResponseByTestRequest = got
		ps.scenarioCoverageCounts["pairs"]++
		ps.scenarioCoverageCounts["mistake"] += map[bool]int{true: 1}[mistake]
		ps.scenarioCoverageCounts["harmless"] += map[bool]int{true: 1}[same]

		ps.checkSessionsAfterPush(t, i, c, long)
	}
}

// pushConfig sends the simulation's current listeners to the waypoint of the
// test mesh m. If that waypoint is running, pushConfig waits until they are
// active. If skipInvalid is true, the main listener omits the features that
// Envoy would reject.
func (ps *configPushSimulation) pushConfig(m *fakeMeshEnvironment, skipInvalid bool) {
	ps.t.Helper()
	put := func(l *listenerv3.Listener) {
		if m.server == nil {
			m.ads.Set(l)
			return
		}
		m.pushConfigAndWait(ps.t, func() { m.ads.Set(l) })
		// A chain keeps its previous version while a new Go filter starts.
		testutil.WaitFor(ps.t, "the new filters to start", func() bool {
			return len(m.server.CompiledConfig().WarmingChains) == 0
		})
	}
	if m.server == nil || ps.connectTerminateFeatures.String() != ps.prevConnectTerminateFeatures.String() {
		l := m.sampleListener("connect_terminate")
		l.FilterChains[0] = ps.connectTerminateFeatures.buildHTTPFilterChain(ps.t, l.FilterChains[0], false)
		put(l)
	}
	put(ps.buildMainListener(m, skipInvalid))
}

// probeRequests lists the HTTP requests that the test sends after each
// configuration push. Each request triggers some of the filters or routes that
// a random configuration may contain.
var probeRequests = []struct{ method, path, who string }{
	{"GET", "/", ""}, {"POST", "/", ""}, {"GET", "/a", ""}, {"GET", "/b/x", ""}, {"GET", "/odd", ""},
	{"GET", "//a", ""}, {"GET", "/", "one"},
}

// sendTestRequests sends each of probeRequests with each protocol. It returns
// the results by request. A result holds the status and the body, which shows
// the request as the application received it.
func (s *serviceUnderTest) sendTestRequests(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	for protocol, c := range s.httpClients {
		for _, q := range probeRequests {
			name := fmt.Sprintf("%s %s %s who=%q", protocol, q.method, q.path, q.who)
			req, err := http.NewRequest(q.method, "http://service:5000"+q.path, nil)
			testutil.NoError(t, err)
			if q.who != "" {
				req.Header.Set("X-Who", q.who)
			}
			resp, err := c.Do(req)
			if err != nil {
				out[name] = "no answer"
				continue
			}
			body, err := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			out[name] = fmt.Sprintf("%d %s %v", resp.StatusCode, body, err)
		}
	}
	return out
}

// sampleListener returns an unmodified copy of the named listener from the
// sample configuration.
func (m *fakeMeshEnvironment) sampleListener(name string) *listenerv3.Listener {
	m.t.Helper()
	for _, sample := range adstest.ReadFiles("config/testdata/lds.json") {
		if l := sample.(*listenerv3.Listener); l.GetName() == name {
			return l
		}
	}
	m.t.Fatalf("the sample configuration has no listener %q", name)
	return nil
}

// newMeshWithEchoBackends returns a test mesh with the sample clusters, whose
// endpoints echo requests and data.
func (ps *configPushSimulation) newMeshWithEchoBackends() *fakeMeshEnvironment {
	m := newSampleMesh(ps.t)
	m.logger = slog.New(slog.DiscardHandler)
	m.disableFailureLog = true
	ps.filterCalls = m.countFilterCalls()
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Upgrade") != "":
			c, rw, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c,
				// An error shows at the client.
				"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			_, _ = io.Copy(c, rw)
			_ = c.Close()
		case r.Header.Get("X-Await") != "":
			body, _ := io.ReadAll(r.Body)
			_, _ = w.Write(body)
		case r.Header.Get("X-Echo") != "":
			out := http.NewResponseController(w)
			_ = out.EnableFullDuplex() // HTTP/2 is always full duplex
			_ = out.Flush()
			for lines := bufio.NewReader(r.Body); ; {
				line, err := lines.ReadString('\n')
				if err != nil {
					return
				}
				_, _ = io.WriteString(w, line)
				_ = out.Flush()
			}
		default:
			fmt.Fprintf(w, "%s %s who=%q", r.Method, r.URL, r.Header.Values("X-Who"))
		}
	})
	m.startHBONEPod(podV2IP, func(c net.Conn) {
		_, _ = io.Copy(c, c)
		_ = c.Close()
	})
	m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV2IP+":9000")
	return m
}

func serviceVIP(service int) string { return fmt.Sprint("10.97.0.", service+1) }

// buildMainListener returns the main_internal listener with filter chains for
// all services. If skipInvalid is true, it omits the features that Envoy would
// reject.
func (ps *configPushSimulation) buildMainListener(m *fakeMeshEnvironment, skipInvalid bool) *listenerv3.Listener {
	l := m.sampleListener("main_internal")
	var web, tcp *listenerv3.FilterChain
	for _, c := range l.GetFilterChains() {
		switch {
		case c.GetName() == httpFilterChainName:
			web = c
		case strings.HasPrefix(c.GetName(), "inbound-vip|9000|"):
			tcp = c
		}
	}
	packed := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig()
	var ranges matcherv3.IPMatcher
	testutil.NoError(ps.t, packed.UnmarshalTo(&ranges))
	sample := ranges.RangeMatchers[0]
	for i, s := range ps.services {
		r := proto.CloneOf(sample)
		r.Ranges[0].AddressPrefix = serviceVIP(i)
		ports := r.GetOnMatch().GetMatcher().GetMatcherTree().GetExactMatchMap()
		for port, c := range map[string]*listenerv3.FilterChain{
			"5000": s.configFeatures.buildHTTPFilterChain(ps.t, web, skipInvalid),
			"9000": s.configFeatures.buildTCPFilterChain(ps.t, tcp),
		} {
			c.Name = fmt.Sprint("pair|", port, "|", i)
			name := testutil.Any(wrapperspb.String(c.Name))
			ports.Map[port].GetAction().TypedConfig = name
			l.FilterChains = append(l.FilterChains, c)
		}
		ranges.RangeMatchers = append(ranges.RangeMatchers, r)
	}
	testutil.NoError(ps.t, packed.MarshalFrom(&ranges))
	return l
}

// randomlyChangeSettings returns a random configuration to push after the
// configuration s. The result often differs only slightly from s.
func (ps *configPushSimulation) randomlyChangeSettings(s listenerSettings) listenerSettings {
	isMistake := func(f *testListenerFeature) bool { return f.supportLevel == featureInvalid }
	s = slices.DeleteFunc(slices.Clone(s), isMistake)
	at := ps.rng.IntN(len(s) + 1)
	switch ps.rng.IntN(8) {
	case 0, 1:
		return ps.pickRandomServiceFeatures()
	case 2:
		return slices.Insert(s, at, ps.randomConfigFeature(featureIgnored))
	case 3:
		return slices.Insert(s, at, ps.randomConfigFeature(featureInvalid))
	case 4:
		ps.rng.Shuffle(len(s), func(i, k int) { s[i], s[k] = s[k], s[i] })
		return s
	case 5:
		if at < len(s) {
			return slices.Delete(s, at, at+1)
		}
		return s
	case 6:
		return slices.Insert(s, at, ps.randomConfigFeature(featureUnsupported))
	default:
		return slices.Insert(s, at, ps.randomConfigFeature(featureSupported))
	}
}

func (ps *configPushSimulation) pickRandomServiceFeatures() (s listenerSettings) {
	for range ps.rng.IntN(5) {
		s = append(s, ps.randomConfigFeature(featureSupported))
	}
	if ps.rng.IntN(4) == 0 {
		s = append(s, ps.randomConfigFeature(configSupportLevel(ps.rng.IntN(int(featureInvalid)))))
	}
	ps.rng.Shuffle(len(s), func(i, k int) { s[i], s[k] = s[k], s[i] })
	return s
}

// pickRandomHBONEFeatures returns a random configuration for the
// connect_terminate listener.
func (ps *configPushSimulation) pickRandomHBONEFeatures() (s listenerSettings) {
	for i := range allFeaturesForHBONEListener {
		p := &allFeaturesForHBONEListener[i]
		if (p.supportLevel != featureUnsupported && ps.rng.IntN(3) == 0) || ps.rng.IntN(20) == 0 {
			s = append(s, p)
		}
	}
	return s
}

func (ps *configPushSimulation) randomConfigFeature(kind configSupportLevel) *testListenerFeature {
	var all []*testListenerFeature
	for i := range allFeaturesForServiceChains {
		if allFeaturesForServiceChains[i].supportLevel == kind {
			all = append(all, &allFeaturesForServiceChains[i])
		}
	}
	return all[ps.rng.IntN(len(all))]
}

// buildHTTPFilterChain returns a copy of the HTTP filter chain template with
// the features of s added.
func (s listenerSettings) buildHTTPFilterChain(
	t *testing.T, template *listenerv3.FilterChain, skipInvalid bool,
) *listenerv3.FilterChain {
	t.Helper()
	c := proto.CloneOf(template)
	var h hcmv3.HttpConnectionManager
	last := c.Filters[len(c.Filters)-1]
	testutil.NoError(t, last.GetTypedConfig().UnmarshalTo(&h))
	h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool {
		return f.GetName() == "envoy.filters.http.rbac"
	})
	if first := firstVirtualHostRoutes(&h)[0]; first.GetMatch().GetConnectMatcher() == nil {
		first.Match = prefixMatch("/")
	}
	for _, p := range s {
		if p.applyToHTTPConnManager != nil && (!skipInvalid || p.supportLevel != featureInvalid) {
			p.applyToHTTPConnManager(&h)
		}
	}
	a := testutil.Any(&h)
	last.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
	return s.prependNetworkFilters(c)
}

// buildTCPFilterChain returns a copy of the TCP filter chain template with the
// network filters of s added.
func (s listenerSettings) buildTCPFilterChain(t *testing.T, template *listenerv3.FilterChain) *listenerv3.FilterChain {
	t.Helper()
	c := proto.CloneOf(template)
	c.Filters = slices.DeleteFunc(c.Filters, func(f *listenerv3.Filter) bool {
		return f.GetName() == "envoy.filters.network.rbac"
	})
	return s.prependNetworkFilters(c)
}

// prependNetworkFilters inserts the network filters of s at the start of c, and
// returns c.
func (s listenerSettings) prependNetworkFilters(c *listenerv3.FilterChain) *listenerv3.FilterChain {
	for _, p := range s {
		if p.newNetworkFilter != nil {
			c.Filters = append([]*listenerv3.Filter{p.newNetworkFilter()}, c.Filters...)
		}
	}
	return c
}
