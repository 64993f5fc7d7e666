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
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Each seed pushes so often to so many services: that many pairs of an old and a new configuration.
const (
	pushesPerSeed   = 5
	servicesPerSeed = 20
)

// TestPairsOfConfigurations pushes one random configuration after the other to services whose clients keep their connections, and asks what a waypoint
// gives that starts with the new one. Each answer has to be the same. So nobody gets through whom the fresh one refuses, and a part that is not
// honoured and decides nothing changes no answer: of such pushes that is asked besides.
//
// A route that no Envoy would take is compared with a fresh waypoint that does not have it: the service gives the same, or refuses with 500.
//
// TCP sessions, WebSockets, streams and POST requests are in flight during each
// push. Each filter must see them once, and they must continue or be reset as
// [pairs.fateOf] says. Odd seeds have a very short drain time. Even seeds have one
// that never ends, so nothing that both configurations allow may fail.
//
// GOWAYPOINT_PAIRS=10000 is the long run, and GOWAYPOINT_PAIRS_FROM=1000 takes other seeds than those from 0 on. A seed that failed is run alone by its
// name: -run TestPairsOfConfigurations/seed=7.
func TestPushMatchesFreshProxy(t *testing.T) {
	n, err := strconv.Atoi(cmp.Or(os.Getenv("GOWAYPOINT_PAIRS"), "200"))
	testutil.NoError(t, err)
	from, err := strconv.Atoi(cmp.Or(os.Getenv("GOWAYPOINT_PAIRS_FROM"), "0"))
	testutil.NoError(t, err)
	total := map[string]int{}
	for seed := from; seed < from+max(1, n/(pushesPerSeed*servicesPerSeed)); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			x := &pushSimulation{
				t: t, rng: rand.New(rand.NewPCG(uint64(seed), 24)), caseCounts: total, shortDrainTime: seed%2 == 1,
			}
			x.run()
		})
	}
	t.Log("pairs and answers:", total)
	kinds := []string{"served", "refused", "harmless", "mistake"}
	for kind := range sessionOpeners {
		kinds = append(kinds, kind+" "+string(outcomeContinue), kind+" "+string(outcomeReset))
	}
	for _, kind := range kinds {
		if total[kind] == 0 && total["pairs"] >= 200 { // else one seed is run alone
			t.Errorf("no pair was of the kind %q", kind)
		}
	}
}

// pairs is the history of one waypoint.
type pushSimulation struct {
	t              *testing.T
	rng            *rand.Rand
	caseCounts     map[string]int
	services       []*simulatedService
	shortDrainTime bool // whether the drain time is short
	calls          *callCounts
	// connect is the configuration of the CONNECTs that all come with, connected the one before.
	connectConfig, prevConnectConfig featureList
}

// pairService is a service with an HTTP and a TCP port, and its clients.
type simulatedService struct {
	features, prevFeatures featureList
	httpClients            map[string]*http.Client // by protocol; they keep their connections
	lastResponses          map[string]string       // the last ones, by question
	sessions               map[string]*echoSession // by kind; nil: it is refused
}

func (x *pushSimulation) run() {
	m := x.newEchoMesh()
	if m.drainTime = time.Hour; x.shortDrainTime {
		m.drainTime = time.Nanosecond
	}
	for range servicesPerSeed {
		x.services = append(x.services, &simulatedService{features: x.randomFeatures()})
	}
	x.pushConfig(m, false)
	m.start(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	h1, h2, long := m.newClient("sleep"), m.newClient("sleep"), map[string]*hboneClient{}
	for kind := range sessionOpeners {
		long[kind] = m.newClient("sleep")
	}
	for i, s := range x.services {
		s.httpClients = map[string]*http.Client{
			"HTTP/1.1": h1.http1Client(serviceVIP(i) + ":5000"), "HTTP/2": h2.http2Client(serviceVIP(i) + ":5000"),
		}
		s.lastResponses = s.sendProbes(x.t)
		s.sessions = map[string]*echoSession{}
		for kind := range sessionOpeners {
			s.openSession(kind, long[kind], i)
		}
	}
	for push := range pushesPerSeed {
		for _, s := range x.services {
			s.prevFeatures, s.features = s.features, x.mutateFeatures(s.features)
		}
		x.prevConnectConfig = x.connectConfig
		if x.rng.IntN(3) == 0 {
			x.connectConfig = x.randomConnectFeatures()
		}
		x.pushConfig(m, false)
		m.server.Recheck()
		x.t.Run(fmt.Sprint("push=", push), func(t *testing.T) { x.compareWithFreshProxy(t, long) })
		if x.t.Failed() {
			return
		}
	}
}

// compare asks the clients that were there before the push, and new ones of a waypoint that starts with the new configuration.
func (x *pushSimulation) compareWithFreshProxy(t *testing.T, long map[string]*hboneClient) {
	fresh := (&pushSimulation{t: t}).newEchoMesh()
	x.pushConfig(fresh, true)
	fresh.start(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	c := fresh.newClient("sleep")
	for i, s := range x.services {
		fresh := &simulatedService{
			httpClients: map[string]*http.Client{
				"HTTP/1.1": c.http1Client(serviceVIP(i) + ":5000"), "HTTP/2": c.http2Client(serviceVIP(i) + ":5000"),
			},
		}
		want, got := fresh.sendProbes(t), s.sendProbes(t)
		mistake, same := s.features.hasKind(featureInvalid),
			s.features.behaviorKey() == s.prevFeatures.behaviorKey() && !s.prevFeatures.hasKind(featureInvalid) &&
				x.connectConfig.behaviorKey() == x.prevConnectConfig.behaviorKey()
		for q, w := range want {
			switch g := got[q]; {
			case mistake && !same && strings.HasPrefix(g, "500 "):
			case g != w:
				t.Errorf("service %d, %s: %s, and from a fresh waypoint %s\nbefore %v\nnow    %v\nCONNECT %v", i, q, g,
					w, s.prevFeatures, s.features, x.connectConfig)
			case same && g != s.lastResponses[q]:
				t.Errorf("service %d, %s: %s, and before the push %s\nbefore %v\nnow    %v\nCONNECT %v", i, q, g,
					s.lastResponses[q], s.prevFeatures, s.features, x.connectConfig)
			}
			x.caseCounts[map[bool]string{true: "served", false: "refused"}[strings.HasPrefix(want[q], "200 ")]]++
		}
		s.lastResponses = got
		x.caseCounts["pairs"]++
		x.caseCounts["mistake"] += map[bool]int{true: 1}[mistake]
		x.caseCounts["harmless"] += map[bool]int{true: 1}[same]

		x.checkSessions(t, i, c, long)
	}
}

// push sends the configuration, and waits until it is in force if the waypoint runs.
func (x *pushSimulation) pushConfig(m *testMesh, skipInvalid bool) {
	x.t.Helper()
	put := func(name string, l *listenerv3.Listener) {
		if m.server == nil {
			m.ads.set(name, l)
			return
		}
		version := m.server.CompiledConfig().Version
		m.ads.set(name, l)
		m.waitForNewConfig(x.t, version)
	}
	if m.server == nil || x.connectConfig.String() != x.prevConnectConfig.String() {
		l := m.sampleListener("connect_terminate")
		l.FilterChains[0] = x.connectConfig.buildHTTPChain(x.t, l.FilterChains[0], false)
		put("connect_terminate", l)
	}
	put("main_internal", x.buildMainListener(m, skipInvalid))
}

// questions are requests that some of the parts treat in a way of their own.
var probeRequests = []struct{ method, path, who string }{
	{"GET", "/", ""}, {"POST", "/", ""}, {"GET", "/a", ""}, {"GET", "/b/x", ""}, {"GET", "/odd", ""},
	{"GET", "//a", ""}, {"GET", "/", "one"},
}

// ask returns an answer to each question in each protocol: status, and what the application saw.
func (s *simulatedService) sendProbes(t *testing.T) map[string]string {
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

// listener is one of the samples.
func (m *testMesh) sampleListener(name string) *listenerv3.Listener {
	m.t.Helper()
	samples := newFakeADS(m.t)
	samples.loadFile("config/testdata/lds.json")
	var l listenerv3.Listener
	testutil.NoError(m.t, samples.resources[xdsclient.TypeListener][name].UnmarshalTo(&l))
	return &l
}

// mesh is a control plane with the samples' clusters, whose endpoints echo.
func (x *pushSimulation) newEchoMesh() *testMesh {
	m := newSampleMesh(x.t)
	m.logger, m.disableFailureLog = slog.New(slog.DiscardHandler), true
	x.calls = m.countCalls()
	m.startHBONEPod(podV1, httpApp(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Upgrade") != "":
			c, rw, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c,
				"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n") // the client sees what fails
			_, _ = io.Copy(c, rw)
			_ = c.Close()
		case r.Header.Get("X-Await") != "":
			body, _ := io.ReadAll(r.Body)
			_, _ = w.Write(body)
		case r.Header.Get("X-Echo") != "":
			out := http.NewResponseController(w)
			_ = out.EnableFullDuplex() // HTTP/2 has it anyway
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
	})))
	m.setEndpoints(httpCluster, podV1+":5000")
	m.startHBONEPod(podV2, func(c net.Conn) { _, _ = io.Copy(c, c); _ = c.Close() })
	m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV2+":9000")
	return m
}

func serviceVIP(service int) string { return fmt.Sprint("10.97.0.", service+1) }

// listener is main_internal for all services. Without mistakes, what no Envoy would take is left out.
func (x *pushSimulation) buildMainListener(m *testMesh, skipInvalid bool) *listenerv3.Listener {
	l := m.sampleListener("main_internal")
	var web, tcp *listenerv3.FilterChain
	for _, c := range l.GetFilterChains() {
		switch {
		case c.GetName() == httpChain:
			web = c
		case strings.HasPrefix(c.GetName(), "inbound-vip|9000|"):
			tcp = c
		}
	}
	packed := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig()
	var ranges matcherv3.IPMatcher
	testutil.NoError(x.t, packed.UnmarshalTo(&ranges))
	sample := ranges.RangeMatchers[0]
	for i, s := range x.services {
		r := proto.CloneOf(sample)
		r.Ranges[0].AddressPrefix = serviceVIP(i)
		ports := r.GetOnMatch().GetMatcher().GetMatcherTree().GetExactMatchMap()
		for port, c := range map[string]*listenerv3.FilterChain{
			"5000": s.features.buildHTTPChain(x.t, web, skipInvalid), "9000": s.features.buildTCPChain(x.t, tcp),
		} {
			c.Name = fmt.Sprint("pair|", port, "|", i)
			name, err := anypb.New(wrapperspb.String(c.Name))
			testutil.NoError(x.t, err)
			ports.Map[port].GetAction().TypedConfig = name
			l.FilterChains = append(l.FilterChains, c)
		}
		ranges.RangeMatchers = append(ranges.RangeMatchers, r)
	}
	testutil.NoError(x.t, packed.MarshalFrom(&ranges))
	return l
}

// next returns what is pushed after a configuration: often nearly the same.
func (x *pushSimulation) mutateFeatures(s featureList) featureList {
	s = slices.Clone(s)
	at := x.rng.IntN(len(s) + 1)
	switch x.rng.IntN(8) {
	case 0, 1:
		return x.randomFeatures()
	case 2:
		return slices.Insert(s, at, x.randomFeature(featureIgnored))
	case 3:
		return slices.Insert(s, at, x.randomFeature(featureInvalid))
	case 4:
		x.rng.Shuffle(len(s), func(i, k int) { s[i], s[k] = s[k], s[i] })
		return s
	case 5:
		if at < len(s) {
			return slices.Delete(s, at, at+1)
		}
		return s
	case 6:
		return slices.Insert(s, at, x.randomFeature(featureUnsupported))
	default:
		return slices.Insert(s, at, x.randomFeature(featureSupported))
	}
}

func (x *pushSimulation) randomFeatures() (s featureList) {
	for range x.rng.IntN(5) {
		s = append(s, x.randomFeature(featureSupported))
	}
	if x.rng.IntN(4) == 0 {
		s = append(s, x.randomFeature(featureKind(x.rng.IntN(int(featureInvalid)+1))))
	}
	x.rng.Shuffle(len(s), func(i, k int) { s[i], s[k] = s[k], s[i] })
	return s
}

// connects returns a configuration of the port that all come in at.
func (x *pushSimulation) randomConnectFeatures() (s featureList) {
	for i := range connectFeatures {
		if p := &connectFeatures[i]; p.kind != featureUnsupported && x.rng.IntN(3) == 0 || x.rng.IntN(20) == 0 {
			s = append(s, p)
		}
	}
	return s
}

func (x *pushSimulation) randomFeature(kind featureKind) *configFeature {
	var all []*configFeature
	for i := range serviceFeatures {
		if serviceFeatures[i].kind == kind {
			all = append(all, &serviceFeatures[i])
		}
	}
	return all[x.rng.IntN(len(all))]
}

// http is a chain for HTTP with the parts in it.
func (s featureList) buildHTTPChain(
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
	if first := firstHostRoutes(&h)[0]; first.GetMatch().GetConnectMatcher() == nil {
		first.Match = prefixMatch("/")
	}
	for _, p := range s {
		if p.editHCM != nil && (!skipInvalid || p.kind != featureInvalid) {
			p.editHCM(&h)
		}
	}
	a, err := anypb.New(&h)
	testutil.NoError(t, err)
	last.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
	return s.prependNetworkFilters(c)
}

// tcp is the chain of the TCP port.
func (s featureList) buildTCPChain(t *testing.T, template *listenerv3.FilterChain) *listenerv3.FilterChain {
	t.Helper()
	c := proto.CloneOf(template)
	c.Filters = slices.DeleteFunc(c.Filters, func(f *listenerv3.Filter) bool {
		return f.GetName() == "envoy.filters.network.rbac"
	})
	return s.prependNetworkFilters(c)
}

// withNetwork puts the network filters in front of a chain.
func (s featureList) prependNetworkFilters(c *listenerv3.FilterChain) *listenerv3.FilterChain {
	for _, p := range s {
		if p.newNetworkFilter != nil {
			c.Filters = append([]*listenerv3.Filter{p.newNetworkFilter()}, c.Filters...)
		}
	}
	return c
}
