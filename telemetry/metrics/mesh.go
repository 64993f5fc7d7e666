package metrics

import (
	"cmp"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// MeshOptions configure [NewMesh]. The zero value has Istio's defaults.
type MeshOptions struct {
	// Version is the Istio version that istio_build shows (node metadata ISTIO_VERSION). Empty: "unknown".
	Version string
	// Buckets are the upper bounds for the histograms whose name in Envoy begins with the key: istiocustom.istio_request_bytes and the
	// like, so "istiocustom" is for all. Of several keys that fit the shortest counts, which is the first one in Envoy's list. They
	// come from the annotation sidecar.istio.io/statsHistogramBuckets. Default: Envoy's bounds.
	Buckets map[string][]float64
	// Idle is how long a series lives without use. Default 25 hours: a series that begins anew shows nothing of its first requests in
	// rate() and increase(), so that of a job that runs once a day has to be there still. When there are more than half of MaxSeries, [crowded] counts.
	Idle time.Duration
	// MaxSeries bounds the label sets. Default 10,000: about 100 clients × 50 workloads × 2 outcomes, at some 2 KiB each.
	MaxSeries int
	// CEL compiles the expressions of configurations. nil: an environment of its own, which knows no node.
	CEL *cel.Env
	// Logger is told once when MaxSeries is reached. nil: nobody is.
	Logger *slog.Logger
	// Now is the clock for expiry. Default time.Now.
	Now func() time.Time
}

// envoyBounds are Envoy's default histogram bounds.
var envoyBounds = []float64{0.5, 1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000, 300000, 600000, 1800000, 3600000}

const shards = 64 // more than cores, so that requests rarely meet on one lock

// Mesh keeps Istio's standard metrics. All methods may be called from any goroutine.
type Mesh struct {
	opts      MeshOptions
	bounds    [metricCount][]float64
	overflow  atomic.Uint64
	exemplars atomic.Int64 // of all series
	custom    customs

	shards [shards]shard

	mu       sync.RWMutex // guards the rest; always taken before a shard's lock, never while holding one
	byLabels map[identity]*series
	cells    map[cellID]*cell // of all series, but for what is switched off
	policies map[string]*policy
	spill    [shapeCount]*series
	swept    time.Time
}

type shard struct {
	last atomic.Pointer[entry] // the one that was looked for last: mostly it is the next one, too
	mu   sync.RWMutex
	m    map[key]*entry
	_    [24]byte // two shards do not share a cache line
}

// entry is what a key leads to.
type entry struct {
	key key
	*series
	recent atomic.Bool // it was used since the last sweep
}

func (e *entry) touch(now int64) {
	if !e.recent.Load() {
		e.recent.Store(true)
	}
	e.series.touch(now)
}

// NewMesh returns empty metrics.
func NewMesh(o MeshOptions) *Mesh {
	if o.Idle <= 0 {
		o.Idle = 25 * time.Hour
	}
	if o.MaxSeries <= 0 {
		o.MaxSeries = 10_000
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.CEL == nil {
		o.CEL = cel.NewEnv(nil)
	}
	if o.Version == "" {
		o.Version = unknown
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Mesh{opts: o, byLabels: map[identity]*series{}, cells: map[cellID]*cell{}, policies: map[string]*policy{}, swept: o.Now()}
	for i := range m.shards {
		m.shards[i].m = map[key]*entry{}
	}
	for i, name := range metricNames {
		m.bounds[i] = boundsOf(name, o.Buckets)
	}
	return m
}

// customNamespace begins the names of Istio's metrics inside of Envoy.
const customNamespace = "istiocustom."

func boundsOf(metric string, buckets map[string][]float64) []float64 {
	for _, prefix := range slices.Sorted(maps.Keys(buckets)) {
		if strings.HasPrefix(customNamespace+metric, prefix) && len(buckets[prefix]) > 0 {
			b := slices.Clone(buckets[prefix])
			slices.Sort(b)
			return slices.Compact(b)
		}
	}
	return envoyBounds
}

// Chain reports for the filter chains that have one stats configuration.
type Chain struct {
	mesh     *Mesh
	policy   *policy
	interval time.Duration
}

// Chain compiles the configuration of the filter istio.stats. unhonoured names the fields whose effect is missing, for the
// field census; nil is none.
func (m *Mesh) Chain(c *stats.PluginConfig) (chain *Chain, unhonoured []string) {
	p, interval, unhonoured := compile(c, m.opts.CEL)
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.policies[p.id]; known != nil {
		p = known
	} else {
		m.policies[p.id] = p
	}
	return &Chain{mesh: m, policy: p, interval: interval}, unhonoured
}

// ReportingInterval is how often bytes of open TCP connections and messages of open gRPC streams are to be reported; 0: at their end only.
func (c *Chain) ReportingInterval() time.Duration { return c.interval }

// ObserveHTTP counts one finished HTTP or gRPC request.
func (c *Chain) ObserveHTTP(r *telemetry.Record) {
	d, done := r.Duration.Get()
	s := c.find(r, c.Values(r), httpShape, int32(r.ResponseCode), r.GRPCStatus, r.Flags, d)
	s.cells[0].sum.Add(1)
	if done {
		s.cells[1].observe(uint64(d.Milliseconds()))
		c.mesh.exemplify(s.cells[1], r, d)
	}
	s.cells[2].observe(r.WireBytesReceived)
	s.cells[3].observe(r.WireBytesSent)
	c.observeCustom(r)
}

// ObserveMessages adds gRPC messages since the last report of the same stream. It is called every ReportingInterval and at the end of a
// gRPC request. v is what [Chain.Values] has given for the stream.
func (c *Chain) ObserveMessages(r *telemetry.Record, v Values, requests, responses uint64) {
	d, _ := r.Duration.Get()
	s := c.find(r, v, messagesShape, 0, 0, 0, d)
	s.cells[0].sum.Add(requests)
	s.cells[1].sum.Add(responses)
}

// Values are those of the configuration's expressions for one record.
type Values string

// Dynamic tells whether the configuration has expressions. Without any, labels depend on who talks to whom alone.
func (c *Chain) Dynamic() bool { return len(c.policy.expressions) > 0 }

// Values evaluates the expressions of the configuration.
func (c *Chain) Values(r *telemetry.Record) Values {
	if !c.Dynamic() {
		return ""
	}
	return Values(c.policy.expressions.evaluate(r))
}

// Connection is the metrics' side of one open TCP connection. It is used by one goroutine at a time.
type Connection struct {
	s              *series
	sent, received uint64
	chain          *Chain
}

// OpenTCP counts an opened connection. As in Istio the labels are fixed at that moment, so it is called once both peers are
// known or the connection has ended, whichever is first.
func (c *Chain) OpenTCP(r *telemetry.Record) Connection {
	s := c.find(r, c.Values(r), tcpShape, 0, 0, r.Flags, 0)
	s.open.Add(1)
	s.touch(c.mesh.opts.Now().Unix())
	s.cells[0].sum.Add(1)
	return Connection{s: s, chain: c}
}

// Report adds what has been transferred since the last report: the totals of the record's wire bytes are taken.
func (t *Connection) Report(r *telemetry.Record) {
	if t.s == nil {
		return
	}
	t.s.cells[2].sum.Add(r.WireBytesSent - t.sent)
	t.s.cells[3].sum.Add(r.WireBytesReceived - t.received)
	t.sent, t.received = r.WireBytesSent, r.WireBytesReceived
}

// Close reports the rest and counts the closed connection. A second Close does nothing.
func (t *Connection) Close(r *telemetry.Record) {
	if t.s == nil {
		return
	}
	t.Report(r)
	t.s.cells[1].sum.Add(1)
	t.s.touch(t.chain.mesh.opts.Now().Unix())
	t.s.open.Add(-1)
	t.s = nil
	t.chain.observeCustom(r)
}

// find returns the series for a record. In steady state it compares one key, or takes one read lock, and does not allocate
// (save by expressions, if there are any).
func (c *Chain) find(
	r *telemetry.Record, v Values, sh shape, code int32, grpc telemetry.GRPCStatus, flags telemetry.Flags, d time.Duration,
) *series {
	k := key{
		policy: c.policy, source: r.Source, destination: r.Destination, service: r.Service, principal: r.PeerPrincipal,
		values: string(v), flags: flags, code: code, shape: sh, mtls: r.LocalPrincipal != "",
	}
	if sh == httpShape && r.GRPC {
		k.grpc, k.isGRPC = grpc, true
	}
	if r.Service == nil || c.policy.hostFallback || isSpecialCluster(r.UpstreamCluster) {
		_, k.named, _ = destinationService(r, c.policy.hostFallback)
	}
	now := r.Start.Unix() + int64(d/time.Second)
	sd := &c.mesh.shards[k.shard()]
	if last := sd.last.Load(); last != nil && last.key == k {
		if last.touch(now); !last.gone.Load() { // in this order: see sweepLocked
			return last.series
		}
	}
	sd.mu.RLock()
	e := sd.m[k]
	if e != nil {
		e.touch(now) // under the lock: the sweeper decides under the write lock
	}
	sd.mu.RUnlock()
	if e == nil {
		return c.mesh.create(k, r, now)
	}
	if !e.spilled {
		sd.last.Store(e)
	}
	return e.series
}

// shard spreads keys by what differs most between requests that run at the same time.
func (k *key) shard() uint64 {
	h := uint64(uintptr(unsafe.Pointer(k.source))) ^ uint64(uintptr(unsafe.Pointer(k.destination)))<<1 ^
		uint64(uintptr(unsafe.Pointer(k.service)))<<2 ^ uint64(k.code)<<4 ^ uint64(k.flags)<<5
	return (h * 0x9e3779b97f4a7c15) >> 58 // Fibonacci hashing, the top six bits
}

// create makes the series of a key, or finds it by its labels when only the pointers in the key are new. Where requests have more keys than are
// kept, many come by here: these meet on no lock that others hold.
func (m *Mesh) create(k key, r *telemetry.Record, now int64) *series {
	id := identify(&k, r) // before the lock: it takes longer than all that follows
	m.mu.RLock()
	s := m.knownLocked(id, &k)
	if s != nil {
		m.enter(k, s, now)
	}
	m.mu.RUnlock()
	if s != nil {
		return s
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	wall := m.opts.Now()
	if wall.Sub(m.swept) >= 10*sweepEvery { // nobody scrapes
		m.sweepLocked(wall, forever)
	}
	s = m.byLabels[id]
	if s == nil {
		if len(m.byLabels) >= m.opts.MaxSeries && wall.Sub(m.swept) >= crowdedSweep {
			m.sweepLocked(wall, crowded) // not at each miss: it looks at everything
		}
		if len(m.byLabels) >= m.opts.MaxSeries {
			s = m.spillLocked(k)
		} else {
			s = m.newSeries(id)
			m.byLabels[id] = s
		}
	}
	s.idle = k.idle(m)
	m.enter(k, s, now)
	return s
}

// idle is how long the series of a key lives without use, in seconds.
func (k *key) idle(m *Mesh) int64 { return int64(cmp.Or(k.policy.idle, m.opts.Idle) / time.Second) }

// knownLocked returns the series of an identity if there is nothing to change for it; nil: there is. The caller has the lock for reading.
func (m *Mesh) knownLocked(id identity, k *key) *series {
	since := m.opts.Now().Sub(m.swept)
	s := m.byLabels[id]
	if s == nil && len(m.byLabels) >= m.opts.MaxSeries && since < crowdedSweep {
		if s = m.spill[k.shape]; s != nil {
			m.overflow.Add(1)
		}
	}
	if s == nil || s.idle != k.idle(m) || since >= 10*sweepEvery {
		return nil
	}
	return s
}

// enter notes what a key leads to. The caller has the lock, so that no sweep comes between. A full shard forgets some of its keys, since peers may be replaced
// faster than keys expire: their series stay, and are found by their labels.
func (m *Mesh) enter(k key, s *series, now int64) {
	s.touch(max(now, m.opts.Now().Unix()))
	k.named = strings.Clone(k.named) // it may be a part of a request's head
	e := &entry{key: k, series: s}
	e.recent.Store(true)
	sd := &m.shards[k.shard()]
	sd.mu.Lock()
	defer sd.mu.Unlock()
	if _, there := sd.m[k]; !there && len(sd.m) >= max(keysPerSeries*m.opts.MaxSeries/shards, 1) {
		for old := range sd.m { // in no order
			delete(sd.m, old)
			break
		}
	}
	sd.m[k] = e
}

// identify gives a record's labels to each metric of the key's shape, as the policy wants them.
func identify(k *key, r *telemetry.Record) identity {
	labels := peerLabels(r, k.policy.hostFallback)
	switch k.shape {
	case httpShape:
		labels = append(labels, httpLabels(r)...)
	case tcpShape:
		labels = append(labels, tcpLabels(r)...)
	}
	id, values := identity{shape: k.shape}, splitValues(k.values)
	for i, metric := range shapeMetrics[k.shape] {
		if same := k.policy.like[metric]; same != metric {
			id.labels[i] = id.labels[slices.Index(shapeMetrics[k.shape], same)]
			continue
		}
		if rules := k.policy.metrics[metric]; drops(rules, values) {
			id.labels[i] = dropped
		} else {
			id.labels[i] = relabel(rules, labels, values)
		}
	}
	return id
}

func (m *Mesh) newSeries(id identity) *series {
	s := &series{}
	for i, metric := range shapeMetrics[id.shape] {
		s.cells[i] = m.cellLocked(cellID{metric, id.labels[i]})
		s.cells[i].series++
	}
	return s
}

func (m *Mesh) cellLocked(id cellID) *cell {
	if c := m.cells[id]; c != nil {
		return c
	}
	c := &cell{id: id}
	if isHistogram(id.metric) {
		c.histogram = newHistogram(m.bounds[id.metric])
	}
	if id.labels != dropped {
		m.cells[id] = c
	}
	return c
}

// spillLocked is the series of what does not fit: no peer labels, but nothing is lost from the totals.
func (m *Mesh) spillLocked(k key) *series {
	if m.overflow.Add(1) == 1 {
		m.opts.Logger.Warn("reached the limit on label sets for Istio metrics; new label sets are merged into one series with the label value unknown. "+
			"Find the high-cardinality labels at /series on the admin port and remove them with tagOverrides in a Telemetry resource",
			"label_sets", m.opts.MaxSeries)
	}
	s := m.spill[k.shape]
	if s == nil {
		s = m.newSeries(identify(&key{policy: plain, shape: k.shape}, &telemetry.Record{GRPC: k.isGRPC}))
		s.spilled = true
		m.spill[k.shape] = s
	}
	return s
}

func (m *Mesh) eachShard(f func(*shard)) {
	for i := range m.shards {
		m.shards[i].mu.Lock()
		f(&m.shards[i])
		m.shards[i].mu.Unlock()
	}
}

// keysPerSeries is for how many keys there is room, on average: for 100,000 by default, which take 30 MB.
const keysPerSeries = 10

// crowdedSweep is how often room is looked for when there is none.
const crowdedSweep = sweepEvery / 6

// sweepEvery is how often a scrape removes idle series: often enough for the idle time to be kept to a tenth.
const sweepEvery = time.Minute

// crowded is how long a series lives without use when there are many, which makes scrapes large: twice Prometheus' look-back of 5 minutes,
// so that no query over a recent window loses its end.
const crowded = 10 * time.Minute

// forever leaves it to the configuration.
const forever time.Duration = math.MaxInt64

func (m *Mesh) sweep(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case now.Sub(m.swept) < sweepEvery:
	case len(m.byLabels) > m.opts.MaxSeries/2:
		m.sweepLocked(now, crowded)
	default:
		m.sweepLocked(now, forever)
	}
}

// sweepLocked removes what was idle for longer than longest, or than its configuration says. No count is lost: a request that finds a series
// through a key marks it used under that shard's lock, so either its key is still there when the sweep comes by and the mark keeps the
// series, or the key is gone and the request comes to create, which waits for the sweep. A request that finds it as the shard's last one
// holds no lock: it marks the series used and then looks whether it is gone, and the sweep says that it is gone and then looks whether it
// was used. One of them sees the other.
//
// Keys go earlier, when no request has used them since the last sweep: they hold on to the configuration that they were made from.
func (m *Mesh) sweepLocked(now time.Time, longest time.Duration) {
	m.swept = now
	unix, most := now.Unix(), int64(longest/time.Second)
	m.eachShard(func(sh *shard) {
		if last := sh.last.Load(); last != nil && (!last.recent.Load() || last.expired(unix, most)) {
			sh.last.Store(nil) // which frees its memory
		}
		for k, e := range sh.m {
			if !e.recent.Swap(false) || e.expired(unix, most) || e.spilled { // what spilled may have room now
				delete(sh.m, k)
			}
		}
	})
	for id, s := range m.byLabels {
		if !s.expired(unix, most) {
			continue
		}
		s.gone.Store(true)
		if !s.expired(unix, most) {
			s.gone.Store(false)
			continue
		}
		delete(m.byLabels, id)
		for _, c := range s.cells[:len(shapeMetrics[id.shape])] {
			if c.series--; c.series == 0 {
				m.forget(c)
				delete(m.cells, c.id)
			}
		}
	}
}
