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
var defaultBucketBounds = []float64{
	0.5, 1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000, 300000, 600000, 1800000, 3600000,
}

const numShards = 64 // more than cores, so that requests rarely meet on one lock

// Mesh keeps Istio's standard metrics. All methods may be called from any goroutine.
type Mesh struct {
	opts          MeshOptions
	bucketBounds  [numMetrics][]float64
	overflowCount atomic.Uint64
	exemplarCount atomic.Int64 // of all series
	custom        customSeriesSet

	shards [numShards]shard

	mu             sync.RWMutex // guards the rest; always taken before a shard's lock, never while holding one
	byLabels       map[seriesID]*series
	cells          map[cellID]*metricCell // of all series, but for what is switched off
	configs        map[string]*statsConfig
	overflowSeries [numSeriesKinds]*series
	lastSweep      time.Time
}

type shard struct {
	lastHit atomic.Pointer[cacheEntry] // the one that was looked for last: mostly it is the next one, too
	mu      sync.RWMutex
	entries map[seriesKey]*cacheEntry
	_       [24]byte // two shards do not share a cache line
}

// entry is what a key leads to.
type cacheEntry struct {
	key seriesKey
	*series
	recentlyUsed atomic.Bool // it was used since the last sweep
}

func (e *cacheEntry) touch(now int64) {
	if !e.recentlyUsed.Load() {
		e.recentlyUsed.Store(true)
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
		o.Version = unknownValue
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Mesh{
		opts: o, byLabels: map[seriesID]*series{}, cells: map[cellID]*metricCell{}, configs: map[string]*statsConfig{},
		lastSweep: o.Now(),
	}
	for i := range m.shards {
		m.shards[i].entries = map[seriesKey]*cacheEntry{}
	}
	for i, name := range metricNames {
		m.bucketBounds[i] = bucketBoundsFor(name, o.Buckets)
	}
	return m
}

// customNamespace begins the names of Istio's metrics inside of Envoy.
const istioStatPrefix = "istiocustom."

func bucketBoundsFor(metric string, buckets map[string][]float64) []float64 {
	for _, prefix := range slices.Sorted(maps.Keys(buckets)) {
		if strings.HasPrefix(istioStatPrefix+metric, prefix) && len(buckets[prefix]) > 0 {
			b := slices.Clone(buckets[prefix])
			slices.Sort(b)
			return slices.Compact(b)
		}
	}
	return defaultBucketBounds
}

// Chain reports for the filter chains that have one stats configuration.
type Chain struct {
	mesh     *Mesh
	config   *statsConfig
	interval time.Duration
}

// Chain compiles the configuration of the filter istio.stats. unhonoured names the fields whose effect is missing, for the
// field census; nil is none.
func (m *Mesh) Chain(c *stats.PluginConfig) (chain *Chain, unsupported []string) {
	p, interval, unsupported := compileStatsConfig(c, m.opts.CEL)
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.configs[p.id]; known != nil {
		p = known
	} else {
		m.configs[p.id] = p
	}
	return &Chain{mesh: m, config: p, interval: interval}, unsupported
}

// ReportingInterval is how often bytes of open TCP connections and messages of open gRPC streams are to be reported; 0: at their end only.
func (c *Chain) ReportingInterval() time.Duration { return c.interval }

// ObserveHTTP counts one finished HTTP or gRPC request.
func (c *Chain) ObserveHTTP(r *telemetry.Record) {
	d, done := r.Duration.Get()
	s := c.findSeries(r, c.Values(r), kindHTTP, int32(r.ResponseCode), r.GRPCStatus, r.Flags, d)
	s.cells[0].sum.Add(1)
	if done {
		s.cells[1].observe(uint64(d.Milliseconds()))
		c.mesh.recordExemplar(s.cells[1], r, d)
	}
	s.cells[2].observe(r.WireBytesReceived)
	s.cells[3].observe(r.WireBytesSent)
	c.observeCustom(r)
}

// ObserveMessages adds gRPC messages since the last report of the same stream. It is called every ReportingInterval and at the end of a
// gRPC request. v is what [Chain.Values] has given for the stream.
func (c *Chain) ObserveMessages(r *telemetry.Record, v Values, requests, responses uint64) {
	d, _ := r.Duration.Get()
	s := c.findSeries(r, v, kindGRPCMessages, 0, 0, 0, d)
	s.cells[0].sum.Add(requests)
	s.cells[1].sum.Add(responses)
}

// Values are those of the configuration's expressions for one record.
type Values string

// Dynamic tells whether the configuration has expressions. Without any, labels depend on who talks to whom alone.
func (c *Chain) Dynamic() bool { return len(c.config.expressions) > 0 }

// Values evaluates the expressions of the configuration.
func (c *Chain) Values(r *telemetry.Record) Values {
	if !c.Dynamic() {
		return ""
	}
	return Values(c.config.expressions.evaluate(r))
}

// Connection is the metrics' side of one open TCP connection. It is used by one goroutine at a time.
type Connection struct {
	series                         *series
	reportedSent, reportedReceived uint64
	chain                          *Chain
}

// OpenTCP counts an opened connection. As in Istio the labels are fixed at that moment, so it is called once both peers are
// known or the connection has ended, whichever is first.
func (c *Chain) OpenTCP(r *telemetry.Record) Connection {
	s := c.findSeries(r, c.Values(r), kindTCP, 0, 0, r.Flags, 0)
	s.openConns.Add(1)
	s.touch(c.mesh.opts.Now().Unix())
	s.cells[0].sum.Add(1)
	return Connection{series: s, chain: c}
}

// Report adds what has been transferred since the last report: the totals of the record's wire bytes are taken.
func (t *Connection) Report(r *telemetry.Record) {
	if t.series == nil {
		return
	}
	t.series.cells[2].sum.Add(r.WireBytesSent - t.reportedSent)
	t.series.cells[3].sum.Add(r.WireBytesReceived - t.reportedReceived)
	t.reportedSent, t.reportedReceived = r.WireBytesSent, r.WireBytesReceived
}

// Close reports the rest and counts the closed connection. A second Close does nothing.
func (t *Connection) Close(r *telemetry.Record) {
	if t.series == nil {
		return
	}
	t.Report(r)
	t.series.cells[1].sum.Add(1)
	t.series.touch(t.chain.mesh.opts.Now().Unix())
	t.series.openConns.Add(-1)
	t.series = nil
	t.chain.observeCustom(r)
}

// find returns the series for a record. In steady state it compares one key, or takes one read lock, and does not allocate
// (save by expressions, if there are any).
func (c *Chain) findSeries(
	r *telemetry.Record, v Values, sh seriesKind, code int32, grpc telemetry.GRPCStatus, flags telemetry.Flags,
	d time.Duration,
) *series {
	k := seriesKey{
		config: c.config, source: r.Source, destination: r.Destination, service: r.Service, principal: r.PeerPrincipal,
		exprValues: string(v), flags: flags, code: code, kind: sh, mtls: r.LocalPrincipal != "",
	}
	if sh == kindHTTP && r.GRPC {
		k.grpcStatus, k.isGRPC = grpc, true
	}
	if r.Service == nil || c.config.hostFallback || isSpecialCluster(r.UpstreamCluster) {
		_, k.destinationName, _ = destinationService(r, c.config.hostFallback)
	}
	now := r.Start.Unix() + int64(d/time.Second)
	sd := &c.mesh.shards[k.shardIndex()]
	if last := sd.lastHit.Load(); last != nil && last.key == k {
		if last.touch(now); !last.deleted.Load() { // in this order: see sweepLocked
			return last.series
		}
	}
	sd.mu.RLock()
	e := sd.entries[k]
	if e != nil {
		e.touch(now) // under the lock: the sweeper decides under the write lock
	}
	sd.mu.RUnlock()
	if e == nil {
		return c.mesh.findOrCreateSeries(k, r, now)
	}
	if !e.isOverflow {
		sd.lastHit.Store(e)
	}
	return e.series
}

// shard spreads keys by what differs most between requests that run at the same time.
func (k *seriesKey) shardIndex() uint64 {
	h := uint64(uintptr(unsafe.Pointer(k.source))) ^ uint64(uintptr(unsafe.Pointer(k.destination)))<<1 ^
		uint64(uintptr(unsafe.Pointer(k.service)))<<2 ^ uint64(k.code)<<4 ^ uint64(k.flags)<<5
	return (h * 0x9e3779b97f4a7c15) >> 58 // Fibonacci hashing, the top six bits
}

// create makes the series of a key, or finds it by its labels when only the pointers in the key are new. Where requests have more keys than are
// kept, many come by here: these meet on no lock that others hold.
func (m *Mesh) findOrCreateSeries(k seriesKey, r *telemetry.Record, now int64) *series {
	id := computeSeriesID(&k, r) // before the lock: it takes longer than all that follows
	m.mu.RLock()
	s := m.existingSeriesLocked(id, &k)
	if s != nil {
		m.cacheSeries(k, s, now)
	}
	m.mu.RUnlock()
	if s != nil {
		return s
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	wall := m.opts.Now()
	if wall.Sub(m.lastSweep) >= 10*sweepInterval { // nobody scrapes
		m.sweepLocked(wall, noIdleLimit)
	}
	s = m.byLabels[id]
	if s == nil {
		if len(m.byLabels) >= m.opts.MaxSeries && wall.Sub(m.lastSweep) >= sweepIntervalWhenFull {
			m.sweepLocked(wall, shortIdleTimeout) // not at each miss: it looks at everything
		}
		if len(m.byLabels) >= m.opts.MaxSeries {
			s = m.overflowSeriesLocked(k)
		} else {
			s = m.newSeries(id)
			m.byLabels[id] = s
		}
	}
	s.idleSeconds = k.idleSeconds(m)
	m.cacheSeries(k, s, now)
	return s
}

// idle is how long the series of a key lives without use, in seconds.
func (k *seriesKey) idleSeconds(m *Mesh) int64 {
	return int64(cmp.Or(k.config.idleTimeout, m.opts.Idle) / time.Second)
}

// knownLocked returns the series of an identity if there is nothing to change for it; nil: there is. The caller has the lock for reading.
func (m *Mesh) existingSeriesLocked(id seriesID, k *seriesKey) *series {
	since := m.opts.Now().Sub(m.lastSweep)
	s := m.byLabels[id]
	if s == nil && len(m.byLabels) >= m.opts.MaxSeries && since < sweepIntervalWhenFull {
		if s = m.overflowSeries[k.kind]; s != nil {
			m.overflowCount.Add(1)
		}
	}
	if s == nil || s.idleSeconds != k.idleSeconds(m) || since >= 10*sweepInterval {
		return nil
	}
	return s
}

// enter notes what a key leads to. The caller has the lock, so that no sweep comes between. A full shard forgets some of its keys, since peers may be replaced
// faster than keys expire: their series stay, and are found by their labels.
func (m *Mesh) cacheSeries(k seriesKey, s *series, now int64) {
	s.touch(max(now, m.opts.Now().Unix()))
	k.destinationName = strings.Clone(k.destinationName) // it may be a part of a request's head
	e := &cacheEntry{key: k, series: s}
	e.recentlyUsed.Store(true)
	sd := &m.shards[k.shardIndex()]
	sd.mu.Lock()
	defer sd.mu.Unlock()
	if _, cached := sd.entries[k]; !cached && len(sd.entries) >= max(keysPerSeries*m.opts.MaxSeries/numShards, 1) {
		for old := range sd.entries { // in no order
			delete(sd.entries, old)
			break
		}
	}
	sd.entries[k] = e
}

// identify gives a record's labels to each metric of the key's shape, as the policy wants them.
func computeSeriesID(k *seriesKey, r *telemetry.Record) seriesID {
	labels := peerLabels(r, k.config.hostFallback)
	switch k.kind {
	case kindHTTP:
		labels = append(labels, httpLabels(r)...)
	case kindTCP:
		labels = append(labels, tcpLabels(r)...)
	}
	id, values := seriesID{kind: k.kind}, splitValues(k.exprValues)
	for i, metric := range metricsByKind[k.kind] {
		if same := k.config.sameLabelsAs[metric]; same != metric {
			id.labels[i] = id.labels[slices.Index(metricsByKind[k.kind], same)]
			continue
		}
		if rules := k.config.rules[metric]; isDropped(rules, values) {
			id.labels[i] = droppedLabels
		} else {
			id.labels[i] = relabel(rules, labels, values)
		}
	}
	return id
}

func (m *Mesh) newSeries(id seriesID) *series {
	s := &series{}
	for i, metric := range metricsByKind[id.kind] {
		s.cells[i] = m.getOrCreateCellLocked(cellID{metric, id.labels[i]})
		s.cells[i].refCount++
	}
	return s
}

func (m *Mesh) getOrCreateCellLocked(id cellID) *metricCell {
	if c := m.cells[id]; c != nil {
		return c
	}
	c := &metricCell{id: id}
	if isHistogram(id.metric) {
		c.histogram = newHistogram(m.bucketBounds[id.metric])
	}
	if id.labels != droppedLabels {
		m.cells[id] = c
	}
	return c
}

// spillLocked is the series of what does not fit: no peer labels, but nothing is lost from the totals.
func (m *Mesh) overflowSeriesLocked(k seriesKey) *series {
	if m.overflowCount.Add(1) == 1 {
		m.opts.Logger.Warn("reached the limit on label sets for Istio metrics; new label sets are merged into one "+
			"series with the label value unknown. "+
			"Find the high-cardinality labels at /series on the admin port and remove them with tagOverrides in a "+
			"Telemetry resource",
			"label_sets", m.opts.MaxSeries)
	}
	s := m.overflowSeries[k.kind]
	if s == nil {
		s = m.newSeries(computeSeriesID(&seriesKey{config: defaultStatsConfig, kind: k.kind},
			&telemetry.Record{GRPC: k.isGRPC}))
		s.isOverflow = true
		m.overflowSeries[k.kind] = s
	}
	return s
}

func (m *Mesh) forEachShard(f func(*shard)) {
	for i := range m.shards {
		m.shards[i].mu.Lock()
		f(&m.shards[i])
		m.shards[i].mu.Unlock()
	}
}

// keysPerSeries is for how many keys there is room, on average: for 100,000 by default, which take 30 MB.
const keysPerSeries = 10

// crowdedSweep is how often room is looked for when there is none.
const sweepIntervalWhenFull = sweepInterval / 6

// sweepEvery is how often a scrape removes idle series: often enough for the idle time to be kept to a tenth.
const sweepInterval = time.Minute

// crowded is how long a series lives without use when there are many, which makes scrapes large: twice Prometheus' look-back of 5 minutes,
// so that no query over a recent window loses its end.
const shortIdleTimeout = 10 * time.Minute

// forever leaves it to the configuration.
const noIdleLimit time.Duration = math.MaxInt64

func (m *Mesh) sweep(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case now.Sub(m.lastSweep) < sweepInterval:
	case len(m.byLabels) > m.opts.MaxSeries/2:
		m.sweepLocked(now, shortIdleTimeout)
	default:
		m.sweepLocked(now, noIdleLimit)
	}
}

// sweepLocked removes what was idle for longer than longest, or than its configuration says. No count is lost: a request that finds a series
// through a key marks it used under that shard's lock, so either its key is still there when the sweep comes by and the mark keeps the
// series, or the key is gone and the request comes to create, which waits for the sweep. A request that finds it as the shard's last one
// holds no lock: it marks the series used and then looks whether it is gone, and the sweep says that it is gone and then looks whether it
// was used. One of them sees the other.
//
// Keys go earlier, when no request has used them since the last sweep: they hold on to the configuration that they were made from.
func (m *Mesh) sweepLocked(now time.Time, maxIdle time.Duration) {
	m.lastSweep = now
	unix, maxIdleSeconds := now.Unix(), int64(maxIdle/time.Second)
	m.forEachShard(func(sh *shard) {
		if last := sh.lastHit.Load(); last != nil &&
			(!last.recentlyUsed.Load() || last.isExpired(unix, maxIdleSeconds)) {
			sh.lastHit.Store(nil) // which frees its memory
		}
		for k, e := range sh.entries {
			if !e.recentlyUsed.Swap(false) || e.isExpired(unix, maxIdleSeconds) || e.isOverflow { // what spilled may have room now
				delete(sh.entries, k)
			}
		}
	})
	for id, s := range m.byLabels {
		if !s.isExpired(unix, maxIdleSeconds) {
			continue
		}
		s.deleted.Store(true)
		if !s.isExpired(unix, maxIdleSeconds) {
			s.deleted.Store(false)
			continue
		}
		delete(m.byLabels, id)
		for _, c := range s.cells[:len(metricsByKind[id.kind])] {
			if c.refCount--; c.refCount == 0 {
				m.releaseExemplars(c)
				delete(m.cells, c.id)
			}
		}
	}
}
