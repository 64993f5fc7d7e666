package cluster

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// endpointsFromHealthPattern builds test endpoints from a string such as "++-
// +", which has one space-separated word per priority level. In a word, "+" is
// a healthy endpoint, "-" an unhealthy one and "d" a degraded one. "." is an
// empty priority level.
func endpointsFromHealthPattern(priorities string) (all []*compiled.Endpoint) {
	for p, word := range strings.Fields(priorities) {
		for i, c := range strings.Trim(word, ".") {
			health := map[rune]compiled.Health{'-': compiled.Unhealthy, 'd': compiled.Degraded}[c]
			all = append(all, newTestEndpoint(fmt.Sprintf("10.0.%d.%d:80", p, i+1), 1, uint32(p), health))
		}
	}
	return all
}

// TestPriorityTrafficShares verifies how many of 100 requests each priority
// gets. It uses hashing policies to make the result deterministic.
func TestPriorityTrafficShares(t *testing.T) {
	for _, c := range []struct {
		priorities string
		threshold  float64 // the panic threshold
		want       string
	}{
		{"++ ++", 0, "map[0:100]"},
		{"+++- +", 0, "map[0:100]"},
		{"++- +", 0, "map[0:94 1:6]"},
		{"+-- +-- +", 0, "map[0:47 1:47 2:6]"},
		{"+----- +--", 0, "map[0:34 1:66]"}, // capacity below 1 scales the shares up
		{"-- d", 0, "map[1:100]"},
		{". +", 0, "map[1:100]"},
		{"-- --", 0, "map[]"},
		{"--", 0, "map[]"},
		{"-- --", 50, "map[0:50 1:50]"}, // if all priorities panic, size decides
		{"+--- ----", 50, "map[0:50 1:50]"},
		{". -", 50, "map[1:100]"},
		{"-- +", 50, "map[1:100]"},
	} {
		for _, policy := range []compiled.LBPolicy{compiled.RingHash, compiled.Maglev} {
			_, cluster := newSingleCluster(t, &compiled.Cluster{
				Endpoints: endpointsFromHealthPattern(c.priorities),
				LB:        compiled.LBConfig{Policy: policy, MaglevTableSize: 7, PanicThreshold: c.threshold},
			})
			got, none := map[uint32]int{}, uint64(0)
			for hash := range uint64(100) {
				if h, err := cluster.PickHost(&PickContext{Hash: 700 + hash, HasHash: true}); err == nil {
					got[h.Endpoint().Priority]++
				} else {
					none++
				}
			}
			if fmt.Sprint(got) != c.want || cluster.Stats.NoHealthyHostErrors.Load() != none {
				t.Errorf("%+v: picks by priority = %v, want %v and %v counted errors", c, got, c.want, none)
			}
		}
	}
}

// pickHostsNTimes picks a host n times and returns the last octets of the
// picked addresses.
func pickHostsNTimes(c *Cluster, n int, p PickContext) (s string) {
	for range n {
		if h, err := c.PickHost(&p); err == nil {
			s += fmt.Sprint(h.Endpoint().Address.Addr().As4()[3])
		}
	}
	return s
}

func TestRoundRobinOrder(t *testing.T) {
	robin := compiled.LBConfig{Policy: compiled.RoundRobin}
	panics := func(threshold float64) compiled.LBConfig {
		return compiled.LBConfig{Policy: compiled.RoundRobin, PanicThreshold: threshold, LocalityWeighted: true}
	}
	for _, c := range []struct {
		name      string
		endpoints []*compiled.Endpoint
		lb        compiled.LBConfig
		want      string
	}{
		{"one after the other", makeEndpoints(4), robin, "23412341"},
		{"an address that comes twice counts once", append(makeEndpoints(2), makeEndpoints(1)...), robin, "21212121"},
		{"at the threshold of panic", endpointsFromHealthPattern("++--"), panics(50), "21212121"},
		{"below it", endpointsFromHealthPattern("++--"), panics(50.1), "23412341"},
		{
			"by weight", []*compiled.Endpoint{
				newTestEndpoint("10.0.0.1:80", 2, 0, 0), newTestEndpoint("10.0.0.2:80", 6, 0, 0),
			}, robin, "22212221",
		},
		{
			"by load, without reports", makeEndpoints(4), compiled.LBConfig{
				Policy:      compiled.ClientSideWRR,
				LoadReports: &compiled.LoadReportConfig{},
			}, "23412341",
		},
	} {
		_, cluster := newSingleCluster(t, &compiled.Cluster{Endpoints: c.endpoints, LB: c.lb})
		if got := pickHostsNTimes(cluster, 8, PickContext{}); got != c.want {
			t.Errorf("%s: picks = %s, want %s", c.name, got, c.want)
		}
	}
	// Times that previous hosts are skipped.
	for attempts, want := range []string{"2", "3", "1", "1"} {
		_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(3), LB: robin})
		got := pickHostsNTimes(c, 1, PickContext{TriedHosts: c.Hosts()[1:], MaxRepicks: attempts})
		if got != want {
			t.Errorf("%d attempts: %s, want %s", attempts, got, want)
		}
	}
}

// TestLeastRequestByWeight verifies that LEAST_REQUEST picks the least busy of
// its choices if weights are equal. With unequal weights, traffic is
// proportional to weight / (active requests + 1).
func TestLeastRequestByWeight(t *testing.T) {
	for _, c := range []struct {
		// weight and active describe the second host. The first host has weight
		// 1 and one active request.
		weight, active int
		want           float64 // fraction of the picks that the second host gets
	}{{1, 0, 1}, {1, 2, 0}, {3, 1, 0.75}, {19, 1, 0.95}, {2, 3, 0.5}, {3, 0, 6.0 / 7}, {2, 35, 0.1}} {
		_, cluster := newSingleCluster(t,
			&compiled.Cluster{
				LB: compiled.LBConfig{ChoiceCount: 200},
				Endpoints: []*compiled.Endpoint{
					newTestEndpoint("10.0.0.1:80", 1, 0, 0), newTestEndpoint("10.0.0.2:80", uint32(c.weight), 0, 0),
				},
			})
		cluster.Hosts()[0].inFlightCount.Store(1)
		cluster.Hosts()[1].inFlightCount.Store(int64(c.active))
		got := float64(strings.Count(pickHostsNTimes(cluster, 400, PickContext{}), "2")) / 400
		if math.Abs(got-c.want) > 0.01 {
			t.Errorf("%+v: share of the second host = %v, want %v", c, got, c.want)
		}
	}
}

// TestLeastRequestInLargeCluster verifies that LEAST_REQUEST load balancing
// over 200 hosts gives each host traffic in proportion to weight / (active
// requests + 1). In a cluster this large, the load balancer compares only a
// random subset of the hosts, which must not distort the proportions.
func TestLeastRequestInLargeCluster(t *testing.T) {
	all := makeEndpoints(200)
	for _, e := range all[:100] {
		e.Weight = 3
	}
	_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: all})
	for _, h := range c.Hosts()[:100] {
		h.inFlightCount.Store(1)
	}
	shares, heavy := measurePickDistribution(t, c, 20000), 0.0
	for _, e := range all[:100] {
		heavy += shares[e.Key]
	}
	if want := 1.5 / 2.5; math.Abs(heavy-want) > 0.03 {
		t.Errorf("the heavy hosts got %.3f of the picks, want %.3f", heavy, want)
	}
}

// TestLocalityTrafficShares verifies that a locality's share depends only on
// its hosts in the same priority, and that these hosts divide it by their
// weights.
func TestLocalityTrafficShares(t *testing.T) {
	all := endpointsFromHealthPattern("+++-+- +")
	for i, zone := range "aabbcda" {
		all[i].Locality.Zone = string(zone)
		all[i].LocalityWeight = uint32(zone - 'a' + 1)
	}
	all[1].Weight = 3
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: all,
		LB: compiled.LBConfig{
			Policy:           compiled.ClientSideWRR,
			LoadReports:      &compiled.LoadReportConfig{},
			LocalityWeighted: true,
		},
	})
	l := &c.snapshot.Load().priorityLevels[0]
	got := ""
	for _, p := range l.normalizedHostWeights() {
		got += fmt.Sprintf("%s %.0f/24, ", p.host.EndpointKey, p.fraction*24)
	}
	if got != "10.0.0.1:80 1/24, 10.0.0.2:80 3/24, 10.0.0.3:80 8/24, 10.0.0.5:80 12/24, " {
		t.Errorf("table weights = %s, want 1, 3, 8 and 12 of 24", got)
	}
	const stays = 1.4 * 4 / 6 // traffic that stays in priority 0
	s := measurePickDistribution(t, c, 12000)
	for host, want := range map[string]float64{
		"10.0.0.1:80": stays * 0.5 / 5.4,
		"10.0.0.3:80": stays * 1.4 / 5.4,
		"10.0.0.5:80": stays * 3 / 5.4,
	} {
		if !approxEqual(s[host], want) {
			t.Errorf("share of %s = %.3f, want about %.3f", host, s[host], want)
		}
	}
}

// TestHashTablesMatchEnvoy verifies every slot of the ring and Maglev tables,
// so that this proxy and Envoy send a hash to the same endpoint.
func TestHashTablesMatchEnvoy(t *testing.T) {
	hosts := func(weights ...float64) (all []normalizedHostWeight) {
		for i, w := range weights {
			h := &Host{EndpointKey: fmt.Sprint(i)}
			h.setEndpoint(&compiled.Endpoint{DisplayName: fmt.Sprint("127.0.0.1:", 90+i)}, false)
			all = append(all, normalizedHostWeight{h, w})
		}
		return all
	}
	places := func(n int, at func(int) *Host) (s string) {
		for i := range n {
			s += at(i).EndpointKey
		}
		return s
	}
	six := hosts(slices.Repeat([]float64{1.0 / 6}, 6)...)
	for _, c := range []struct {
		hosts []normalizedHostWeight
		size  uint64
		want  string
	}{{six, 7, "2401503"}, {hosts(1.0/3, 2.0/3), 17, "10010110111110101"}} {
		m := newMaglevTable(c.hosts, c.size)
		if got := places(len(m), func(i int) *Host { return m.hostFor(uint64(i), 0) }); got != c.want {
			t.Errorf("a table of %d: %s, want %s", c.size, got, c.want)
		}
		for attempt := 1; attempt < 4; attempt++ {
			if m.hostFor(0, attempt) != m[(math.MaxUint64-uint64(attempt)+1)%c.size] {
				t.Errorf("table size %d, attempt %d: hostFor() = %s, want Envoy's choice",
					c.size, attempt, m.hostFor(0, attempt).EndpointKey)
			}
		}
	}
	r := newHashRing(six, 12)
	if got := places(len(r), func(i int) *Host { return r.hostFor(0, i) }); got != "420531135240" {
		t.Errorf("ring order = %s, want 420531135240", got)
	}
	if first := xxhash.Sum64String("127.0.0.1:90_0"); !slices.Contains(r, ringEntry{first, six[0].host}) {
		t.Error("the first host's first point is missing")
	}
	// Whole entries for the smallest share.
	for size, want := range map[uint64]int{0: 4, 4: 4, 5: 8} {
		if n := len(newHashRing(hosts(0.25, 0.75), size)); n != want {
			t.Errorf("newHashRing() with minimum %d has %d points, want %v", size, n, want)
		}
	}
	if got := len(newHashRing(hosts(1), 0)); got != 1 {
		t.Errorf("len(newHashRing(hosts(1), 0)) = %v, want 1", got)
	}
	if got := newHashRing(nil, 4).hostFor(0, 0); got != nil {
		t.Errorf("newHashRing(nil, 4).hostFor(0, 0) = %v, want nil", got)
	}
	if got := newMaglevTable(nil, 7).hostFor(0, 0); got != nil {
		t.Errorf("newMaglevTable(nil, 7).hostFor(0, 0) = %v, want nil", got)
	}
	for size, want := range map[uint64]uint64{0: 65537, 1: 65537, 2: 2, 8: 11, 1 << 40: maxMaglevSize} {
		if got := maglevTableSize(size); got != want {
			t.Errorf("maglevTableSize(%d) = %d, want %v", size, got, want)
		}
	}
}

// TestComputeLoadWeights verifies that the highest weight is scaled to
// math.MaxUint16, and that a host without a report gets the median.
func TestComputeLoadWeights(t *testing.T) {
	cfg := &compiled.LoadReportConfig{Blackout: 10, Expiration: 20}
	for _, c := range []struct {
		weights []uint32
		now     int64 // all hosts reported at time 100
		want    string
	}{
		{[]uint32{1, 3, 5, 0}, 110, "&[13107 39321 65535 39321]"},
		{[]uint32{5, 1, 0}, 120, "&[65535 13107 39321]"},
		{[]uint32{1, 2, 4, 15, 0}, 110, "&[4369 8738 17476 65535 13107]"},
		{[]uint32{1, 1 << 20}, 110, "&[1 65535]"},
		{[]uint32{7, 7, 0}, 110, "<nil>"},
		{[]uint32{1, 3}, 109, "<nil>"},
		{[]uint32{1, 3}, 121, "<nil>"},
	} {
		hosts := newWeightedHostSet(c.weights...).hosts
		for i, w := range c.weights {
			if l := &hosts[i].loadReportWeight; w > 0 {
				l.weight.Store(w)
				l.firstReportNanos.Store(100)
				l.lastReportNanos.Store(100)
			}
		}
		if got := fmt.Sprint(computeLoadWeights(hosts, c.now, cfg)); got != c.want {
			t.Errorf("computeLoadWeights(%+v) = %s, want %v", c, got, c.want)
		}
	}
}

// TestEjectionLifecycle verifies the exact duration of ejections. It also
// verifies that an ejection counts against max_ejection_percent until it ends,
// even across pushes.
func TestEjectionLifecycle(t *testing.T) {
	o := testOutlierConfig()
	o.MaxEjectionPercent = 25
	o.SplitLocalOrigin = true
	o.EnforceGatewayFailure = 100
	withFourHostCluster(t, o, func(m *Manager, c *Cluster) {
		a, b := c.Hosts()[0], c.Hosts()[1]
		fail := func(h *Host) bool {
			reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
			return h.Ejected()
		}
		out := func(h *Host) (d time.Duration) {
			for ; h.Ejected() && d < time.Hour; synctest.Wait() {
				time.Sleep(time.Second)
				d += time.Second
			}
			return d
		}
		first, again := fail(a), fail(a)
		if !first {
			t.Error("the first failure did not eject the host")
		}
		if !again {
			t.Error("the host is not ejected after a second failure")
		}
		if fail(b) {
			t.Error("a second host was ejected, want only one of four")
		}
		if got := c.Stats.Ejections.Load(); got != 1 {
			t.Errorf("Stats.Ejections = %v, want 1", got)
		}
		if got := c.Stats.EjectionsOverflow.Load(); got != 1 {
			t.Errorf("Stats.EjectionsOverflow = %v, want 1", got)
		}
		m.Update(fourHostConfig(o))
		if fail(b) {
			t.Error("a host was ejected over the limit after a push, want the limit kept")
		}
		// Results of requests already in flight.
		reportOutcomes(a, OutcomeServerError, OutcomeGatewayError, OutcomeConnectFailed)
		if d := out(a); d != 30*time.Second || measurePickDistribution(t, c, 200)[a.EndpointKey] == 0 {
			t.Errorf("ejection lasted %v, want 30s and then traffic again", d)
		}
		reportOutcomes(a, OutcomeConnectFailed, OutcomeGatewayError, OutcomeServerError)
		if a.Ejected() {
			t.Error("failures before the ejection were counted again, want a fresh count")
		}
		var lasts []time.Duration
		for _, pause := range []time.Duration{0, 0, 0, 20 * time.Second, 30 * time.Second} {
			time.Sleep(pause)
			synctest.Wait()
			reportOutcomes(a, OutcomeSucceeded)
			fail(a)
			lasts = append(lasts, out(a))
		}
		if got := fmt.Sprint(lasts); got != "[1m0s 1m10s 1m10s 1m0s 30s]" {
			t.Errorf("ejection times = %s, want [1m0s 1m10s 1m10s 1m0s 30s]", got)
		}
		fail(a)
		m.Update(fourHostConfig(nil))
		time.Sleep(time.Minute)
		m.Update(fourHostConfig(o))
		if !fail(a) {
			t.Error("after outlier detection was enabled again: fail(a) = false, want true")
		}
		if got := out(a); got != 30*time.Second {
			t.Errorf("after outlier detection was enabled again: out(a) = %v, want %v", got, 30*time.Second)
		}
		if !fail(b) {
			t.Error("after outlier detection was enabled again: fail(b) = false, want true")
		}
		m.Update(&compiled.Config{
			Clusters: map[string]*compiled.Cluster{"c": {Endpoints: makeEndpoints(6)[2:], Outlier: o}},
		})
		if fail(a) || !fail(c.Hosts()[0]) {
			t.Error("removed hosts count toward the ejection limit, want only current hosts")
		}
		m.Close()
		if c.outlierCheckPending.Load() {
			t.Error("an outlier check is pending after Close, want none")
		}
	})
}

// TestSuccessResetsGatewayErrorCount verifies that a successful response ends a
// run of gateway errors, and that a threshold of 0 disables ejection for that
// kind of failure.
func TestSuccessResetsGatewayErrorCount(t *testing.T) {
	o := testOutlierConfig()
	o.Consecutive5xx = 0
	o.EnforceGatewayFailure = 100
	withFourHostCluster(t, o, func(_ *Manager, c *Cluster) {
		h := c.Hosts()[0]
		for _, status := range []int{503, 200, 503, 500, 500, 500, 503} {
			h.ReportResponse(status)
			if h.Ejected() {
				t.Fatal("ejected without two gateway errors in a row")
			}
		}
		h.ReportResponse(504)
		if !h.Ejected() {
			t.Error("Ejected() after two gateway errors = false, want true")
		}
	})
}

// TestFailurePercentageIsPerInterval verifies how outlier detection computes a
// host's failure percentage. The counts restart in each interval. Responses and
// connection attempts are counted separately. Ejected hosts and hosts without
// requests do not count toward failure_percentage_minimum_hosts.
func TestFailurePercentageIsPerInterval(t *testing.T) {
	o := testOutlierConfig()
	o.Consecutive5xx = 0
	o.ConsecutiveLocalOriginFailure = 0
	o.SplitLocalOrigin = true
	o.MaxEjectionPercent = 100
	o.BaseEjectionTime = time.Hour
	o.FailurePercentage = &compiled.FailurePercentage{Threshold: 50, MinHosts: 2, Enforce: 100, EnforceLocal: 100}
	outcomes := map[rune]OutlierDetectionResult{
		'a': OutcomeSucceeded, 'E': OutcomeServerError, 'G': OutcomeGatewayError, 'c': OutcomeConnected,
		's': OutcomeTCPSessionConnected,
		'F': OutcomeConnectFailed, 'T': OutcomeTimedOut,
	}
	for intervals, want := range map[string]string{
		"aaE aaE aaE aaE | aaE aE aG a": ".ee.",
		"ccF csT cF sT":                 "..ee",
		"aaaF cccE ac ac":               "ee..",
		"E":                             "....",
		"E a | E E":                     "e...",
		"E a | E E a":                   "ee..",
		"E | a a":                       "....",
	} {
		withFourHostCluster(t, o, func(_ *Manager, c *Cluster) {
			for interval := range strings.SplitSeq(intervals, "|") {
				for i, word := range strings.Fields(interval) {
					for _, letter := range word {
						c.Hosts()[i].ReportOutcome(outcomes[letter])
					}
				}
				time.Sleep(o.Interval)
				synctest.Wait()
			}
			got := ""
			for _, h := range c.Hosts() {
				got += map[bool]string{true: "e", false: "."}[h.Ejected()]
			}
			if got != want {
				t.Errorf("%s: ejected %s, want %s", intervals, got, want)
			}
		})
	}
}

// TestPriorityLevelsRebuildAfterEjections verifies that a large cluster's
// priority levels are rebuilt after every batch of ejections, not only the
// first.
func TestPriorityLevelsRebuildAfterEjections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, c := newEjectableCluster(largeClusterSize, compiled.Random)
		defer m.Close()
		for i, h := range c.Hosts()[:3] {
			reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
			before := c.snapshot.Load().priorityLevels[0].healthyHostCount
			time.Sleep(priorityLevelRebuildDelay)
			synctest.Wait()
			if before != largeClusterSize-i ||
				c.snapshot.Load().priorityLevels[0].healthyHostCount != largeClusterSize-i-1 {
				t.Errorf("wave %d: healthy hosts = %d, then %d, want %v and one fewer",
					i, before, c.snapshot.Load().priorityLevels[0].healthyHostCount, largeClusterSize-i)
			} else if c.pendingEjections.Load() != 0 {
				t.Errorf("wave %d: pending ejections = %d, want 0", i, c.pendingEjections.Load())
			}
		}
	})
}

// TestPartialUpdateLeavesOtherClustersUnchanged verifies that a partial update
// does not touch unchanged clusters, and never modifies a map that readers
// already hold.
func TestPartialUpdateLeavesOtherClustersUnchanged(t *testing.T) {
	m, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(1)})
	before, view := m.All(), c.snapshot.Load()
	next := &compiled.Config{
		Clusters: map[string]*compiled.Cluster{
			"c": c.Config(), "a": {Endpoints: makeEndpoints(2)}, "b": {Endpoints: makeEndpoints(3)},
		},
	}
	m.UpdateNamedClusters(next, slices.Values([]string{"gone", "a", "b", "c"}))
	m.PruneRemovedClusters()
	if got := len(before); got != 1 {
		t.Errorf("after the update: len(before) = %v, want 1", got)
	}
	if got := len(m.All()); got != 3 {
		t.Errorf("after the update: len(m.All()) = %v, want 3", got)
	}
	if got := m.Get("c"); got != c {
		t.Errorf(`after the update: Get("c") = %v, want %v`, got, c)
	}
	if got := c.snapshot.Load(); got != view {
		t.Errorf("after the update: snapshot = %v, want %v", got, view)
	}
	if got := len(m.Get("a").Hosts()); got != 2 {
		t.Errorf(`after the update: len(m.Get("a").Hosts()) = %v, want 2`, got)
	}
	if got := len(m.Get("b").Hosts()); got != 3 {
		t.Errorf(`after the update: len(m.Get("b").Hosts()) = %v, want 3`, got)
	}
}
