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
	"weak"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// MeshOptions configures [NewMesh]. The zero value selects Istio's defaults.
type MeshOptions struct {
	// Version is the Istio version that the istio_build metric reports (node
	// metadata ISTIO_VERSION). The default is "unknown".
	Version string
	// Buckets sets the upper bounds of histogram buckets, as the annotation
	// sidecar.istio.io/statsHistogramBuckets does. Each key is a prefix of
	// Envoy's histogram names, such as istiocustom.istio_request_bytes, so
	// "istiocustom" matches all histograms. If several keys match, the shortest
	// applies, because it is the first in Envoy's list. The default is Envoy's
	// default bounds.
	Buckets map[string][]float64
	// Idle is how long an unused series is kept. The default is 25 hours, so
	// that the series of a daily job survives between runs; rate() and
	// increase() do not show the first requests of a newly created series.
	// While the number of series exceeds half of MaxSeries, the timeout is at
	// most 10 minutes.
	Idle time.Duration
	// MaxSeries limits the number of label sets, which use about 2 KiB each.
	// The default is 10,000, enough for about 100 clients × 50 workloads × 2
	// outcomes.
	MaxSeries int
	// CEL compiles the expressions in stats configurations. If it is nil, a new
	// environment with an empty node is used.
	CEL *cel.Env
	// Logger receives one warning the first time that MaxSeries is reached. It
	// may be nil.
	Logger *slog.Logger
	// Now is the clock used to expire series. The default is time.Now.
	Now func() time.Time
}

// defaultBucketBounds holds Envoy's default upper bounds for histogram buckets.
var defaultBucketBounds = []float64{
	0.5, 1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000, 60000, 300000, 600000, 1800000, 3600000,
}

// numSeriesCacheShards is the number of separately locked parts of the time
// series cache. It exceeds the number of CPU cores, so that requests rarely
// contend for a lock.
const numSeriesCacheShards = 64

// Mesh holds Istio's standard metrics. All methods are safe for concurrent use.
type Mesh struct {
	opts                MeshOptions
	createdAt           time.Time
	bucketBounds        [numStandardMetrics][]float64
	seriesOverflowCount atomic.Uint64
	exemplarCount       atomic.Int64 // across all series
	customMetricSeries  customMetricSeriesStore

	seriesCacheShards [numSeriesCacheShards]seriesCacheShard

	// mu guards the fields below. It must be acquired before a shard's lock,
	// never while holding one.
	mu             sync.RWMutex
	seriesByLabels map[seriesID]*timeSeriesGroup
	// The cells of all enabled metrics.
	values            map[valueKey]*metricValue
	statsConfigs      map[string]weak.Pointer[statsConfig]
	overflowSeries    [numSeriesKinds]*timeSeriesGroup
	lastIdleSweepTime time.Time
}

type seriesCacheShard struct {
	// lastFoundEntry is the most recently found entry, which usually serves the
	// next lookup too.
	lastFoundEntry atomic.Pointer[seriesCacheEntry]
	mu             sync.RWMutex
	entries        map[seriesKey]*seriesCacheEntry
	_              [24]byte // keeps shards on separate cache lines
}

// A seriesCacheEntry is an entry of the cache that maps a request's attributes
// (a seriesKey) to the time series that counts such requests.
type seriesCacheEntry struct {
	key seriesKey
	*timeSeriesGroup
	recentlyUsed atomic.Bool // used since the last sweep
}

func (e *seriesCacheEntry) markUsed(now int64) {
	if !e.recentlyUsed.Load() {
		e.recentlyUsed.Store(true)
	}
	e.timeSeriesGroup.updateLastUsedTime(now)
}

// NewMesh returns an empty store for Istio's standard metrics, such as
// istio_requests_total. Options that are not set in o get their default values.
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
		o.Version = unknownLabelValue
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Mesh{
		opts:              o,
		createdAt:         o.Now(),
		seriesByLabels:    map[seriesID]*timeSeriesGroup{},
		values:            map[valueKey]*metricValue{},
		statsConfigs:      map[string]weak.Pointer[statsConfig]{},
		lastIdleSweepTime: o.Now(),
	}
	for i := range m.seriesCacheShards {
		m.seriesCacheShards[i].entries = map[seriesKey]*seriesCacheEntry{}
	}
	for i, name := range metricNames {
		m.bucketBounds[i] = bucketBoundsFor(name, o.Buckets)
	}
	return m
}

// istioStatPrefix is the prefix of the names of Istio's metrics inside Envoy.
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

// A Chain records Istio's standard metrics for the requests and connections of
// the filter chains that use one istio.stats configuration. It stores the
// values in a [Mesh].
type Chain struct {
	meshMetrics       *Mesh
	config            *statsConfig
	reportingInterval time.Duration
}

// Chain compiles the configuration of an istio.stats filter. unsupported
// describes each setting that has no effect, for the report of unsupported
// configuration. It is nil if all settings are supported.
func (m *Mesh) Chain(c *stats.PluginConfig) (chain *Chain, unsupported []string) {
	p, interval, unsupported := compileStatsConfig(c, m.opts.CEL)
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.statsConfigs[p.deduplicationKey].Value(); known != nil {
		p = known
	} else {
		m.statsConfigs[p.deduplicationKey] = weak.Make(p)
	}
	return &Chain{meshMetrics: m, config: p, reportingInterval: interval}, unsupported
}

// ReportingInterval returns how often to update the byte counters of an open
// TCP connection and the message counters of an open gRPC stream. Zero means
// that they are updated only once, when the connection or stream ends.
func (c *Chain) ReportingInterval() time.Duration { return c.reportingInterval }

// ObserveHTTP records one completed HTTP or gRPC request.
func (c *Chain) ObserveHTTP(r *telemetry.Record) {
	d, done := r.Duration.Get()
	s := c.seriesFor(r, c.Values(r), seriesKindHTTP, int32(r.ResponseCode), r.GRPCStatus, r.Flags, d)
	s.valuePerMetric[0].sum.Add(1)
	if done {
		s.valuePerMetric[1].observe(uint64(d.Milliseconds()))
		c.meshMetrics.recordExemplar(s.valuePerMetric[1], r, d)
	}
	s.valuePerMetric[2].observe(r.WireBytesReceived)
	s.valuePerMetric[3].observe(r.WireBytesSent)
	c.observeCustomMetrics(r)
}

// ObserveMessages adds to the gRPC message counters for the stream that r
// describes. requests and responses are the numbers of messages since the
// previous call for that stream. v holds the stream's custom label values, as
// returned by [Chain.Values].
//
// Call ObserveMessages once per [Chain.ReportingInterval], and again when the
// stream ends.
func (c *Chain) ObserveMessages(r *telemetry.Record, v Values, requests, responses uint64) {
	d, _ := r.Duration.Get()
	s := c.seriesFor(r, v, seriesKindGRPCMessages, 0, 0, 0, d)
	s.valuePerMetric[0].sum.Add(requests)
	s.valuePerMetric[1].sum.Add(responses)
}

// Values holds the results of the CEL expressions in an istio.stats
// configuration for one request or connection, in an opaque encoding. See
// [Chain.Values].
type Values string

// Dynamic reports whether the chain's configuration contains CEL expressions.
// If it does not, the labels of a stream depend only on its source and
// destination.
func (c *Chain) Dynamic() bool { return len(c.config.expressions) > 0 }

// Values evaluates the CEL expressions in the istio.stats configuration, such
// as those for custom labels, for the request or connection r.
func (c *Chain) Values(r *telemetry.Record) Values {
	if !c.Dynamic() {
		return ""
	}
	return Values(c.config.expressions.evaluate(r))
}

// A Connection records the metrics of one open TCP connection. It is not safe
// for concurrent use.
type Connection struct {
	series                                   *timeSeriesGroup
	reportedBytesSent, reportedBytesReceived uint64
	filterChainMetrics                       *Chain
}

// OpenTCP counts the TCP connection that r describes as opened. Use the
// returned Connection to report its bytes and its close.
//
// As in Istio, the connection's metric labels are computed now and do not
// change. Call OpenTCP as soon as the source and destination workloads are
// known, or when the connection ends if they never are.
func (c *Chain) OpenTCP(r *telemetry.Record) Connection {
	s := c.seriesFor(r, c.Values(r), seriesKindTCP, 0, 0, r.Flags, 0)
	s.openConns.Add(1)
	s.updateLastUsedTime(c.meshMetrics.currentSecond())
	s.valuePerMetric[0].sum.Add(1)
	return Connection{series: s, filterChainMetrics: c}
}

// Report records the bytes transferred since the previous report. The wire byte
// counts in r must be the totals for the connection so far.
func (c *Connection) Report(r *telemetry.Record) {
	if c.series == nil {
		return
	}
	c.series.valuePerMetric[2].sum.Add(r.WireBytesSent - c.reportedBytesSent)
	c.series.valuePerMetric[3].sum.Add(r.WireBytesReceived - c.reportedBytesReceived)
	c.reportedBytesSent = r.WireBytesSent
	c.reportedBytesReceived = r.WireBytesReceived
}

// Close records the remaining bytes and counts the connection as closed.
// Further calls do nothing.
func (c *Connection) Close(r *telemetry.Record) {
	if c.series == nil {
		return
	}
	c.Report(r)
	c.series.valuePerMetric[1].sum.Add(1)
	c.series.updateLastUsedTime(c.filterChainMetrics.meshMetrics.currentSecond())
	c.series.openConns.Add(-1)
	c.series = nil
	c.filterChainMetrics.observeCustomMetrics(r)
}

// seriesFor returns the time series in which the request or connection r is
// counted, and creates it if necessary. For a cached series, it compares one
// key or acquires one read lock. It does not allocate unless the configuration
// has CEL expressions.
func (c *Chain) seriesFor(
	r *telemetry.Record, v Values, sh seriesKind, code int32, grpc telemetry.GRPCStatus, flags telemetry.Flags,
	d time.Duration,
) *timeSeriesGroup {
	k := seriesKey{
		config:                 c.config,
		sourcePeer:             r.Source,
		destinationPeer:        r.Destination,
		service:                r.Service,
		principal:              r.PeerPrincipal,
		concatenatedCELResults: string(v),
		responseFlags:          flags,
		responseCode:           code,
		kind:                   sh,
		isMTLS:                 r.LocalPrincipal != "",
	}
	if sh == seriesKindHTTP && r.GRPC {
		k.grpcStatus = grpc
		k.isGRPC = true
	}
	if r.Service == nil || c.config.hostFallback || isFallbackCluster(r.UpstreamCluster) {
		_, k.destinationName, _ = destinationServiceLabels(r, c.config.hostFallback)
	}
	now := c.meshMetrics.secondOf(r.Start) + int64(d/time.Second)
	sd := &c.meshMetrics.seriesCacheShards[k.shardIndex()]
	if last := sd.lastFoundEntry.Load(); last != nil && last.key == k {
		// The order matters; see removeIdleLocked.
		last.markUsed(now)
		if !last.deleted.Load() {
			return last.timeSeriesGroup
		}
	}
	sd.mu.RLock()
	e := sd.entries[k]
	if e != nil {
		// Touch under the read lock, because the sweep decides on expiry under
		// the write lock.
		e.markUsed(now)
	}
	sd.mu.RUnlock()
	if e == nil {
		return c.meshMetrics.findOrCreateSeries(k, r, now)
	}
	if !e.isOverflow {
		sd.lastFoundEntry.Store(e)
	}
	return e.timeSeriesGroup
}

// shardIndex returns the index of the shard that caches k. It hashes the fields
// that vary most between concurrent requests.
func (k *seriesKey) shardIndex() uint64 {
	h := uint64(uintptr(unsafe.Pointer(k.sourcePeer))) ^ uint64(uintptr(unsafe.Pointer(k.destinationPeer)))<<1 ^
		uint64(uintptr(unsafe.Pointer(k.service)))<<2 ^ uint64(k.responseCode)<<4 ^ uint64(k.responseFlags)<<5
	return (h * 0x9e3779b97f4a7c15) >> 58 // Fibonacci hashing; keep the top six bits
}

// findOrCreateSeries handles a miss in the time series cache. It returns the
// series for the cache key k and adds it to the cache.
//
// Different keys can yield the same labels, for example after a workload's
// metadata object was replaced. If a series with those labels exists, it is
// reused. Otherwise a new series is created, or the shared overflow series is
// returned if MaxSeries has been reached.
//
// Finding an existing series needs only the read lock on m.mu, because misses
// are frequent when there are more keys than the cache can hold.
func (m *Mesh) findOrCreateSeries(k seriesKey, r *telemetry.Record, now int64) *timeSeriesGroup {
	// Compute the ID before locking, because that takes longer than the rest of
	// this function.
	id := computeSeriesID(&k, r)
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
	// No scrape has triggered a sweep.
	if wall.Sub(m.lastIdleSweepTime) >= 10*idleSeriesSweepInterval {
		m.removeIdleLocked(wall, unlimitedIdleTime)
	}
	s = m.seriesByLabels[id]
	if s == nil {
		if len(m.seriesByLabels) >= m.opts.MaxSeries && wall.Sub(m.lastIdleSweepTime) >= sweepIntervalAtSeriesLimit {
			// Do not sweep on every miss, because a sweep scans all series.
			m.removeIdleLocked(wall, highCardinalityIdleTimeout)
		}
		if len(m.seriesByLabels) >= m.opts.MaxSeries {
			s = m.overflowSeriesLocked(k)
		} else {
			s = m.newSeries(id)
			m.seriesByLabels[id] = s
		}
	}
	s.idleTimeoutSeconds = k.idleTimeoutSeconds(m)
	m.cacheSeries(k, s, now)
	return s
}

// idleTimeoutSeconds returns how many seconds the time series for k may go
// unused before it is removed. It is the timeout from the key's stats
// configuration, or MeshOptions.Idle by default.
func (k *seriesKey) idleTimeoutSeconds(m *Mesh) int64 {
	return int64(cmp.Or(k.config.seriesIdleTimeout, m.opts.Idle) / time.Second)
}

// existingSeriesLocked is the read-only fast path for finding the time series
// with the labels in id. If there is no such series and MaxSeries has been
// reached, it may return the shared overflow series. The caller must hold m.mu
// for reading.
//
// It returns nil if the caller must retry with the write lock. That is the case
// if a series must be created, its idle timeout has changed, or a scan for idle
// series is due.
func (m *Mesh) existingSeriesLocked(id seriesID, k *seriesKey) *timeSeriesGroup {
	since := m.opts.Now().Sub(m.lastIdleSweepTime)
	s := m.seriesByLabels[id]
	if s == nil && len(m.seriesByLabels) >= m.opts.MaxSeries && since < sweepIntervalAtSeriesLimit {
		s = m.overflowSeries[k.kind]
		if s != nil {
			m.seriesOverflowCount.Add(1)
		}
	}
	if s == nil || s.idleTimeoutSeconds != k.idleTimeoutSeconds(m) || since >= 10*idleSeriesSweepInterval {
		return nil
	}
	return s
}

// cacheSeries stores the time series s in the lookup cache under the key k. The
// caller must hold m.mu, so that s cannot be removed as idle in the meantime.
//
// If the cache shard is full, an arbitrary key is evicted. That can happen when
// workloads change faster than their keys expire. Eviction does not remove the
// key's series, which can still be found by its labels.
func (m *Mesh) cacheSeries(k seriesKey, s *timeSeriesGroup, now int64) {
	s.updateLastUsedTime(max(now, m.currentSecond()))
	k.destinationName = strings.Clone(k.destinationName) // may point into the request's headers
	e := &seriesCacheEntry{key: k, timeSeriesGroup: s}
	e.recentlyUsed.Store(true)
	sd := &m.seriesCacheShards[k.shardIndex()]
	sd.mu.Lock()
	defer sd.mu.Unlock()
	_, cached := sd.entries[k]
	if !cached && len(sd.entries) >= max(cacheKeysPerTimeSeries*m.opts.MaxSeries/numSeriesCacheShards, 1) {
		for old := range sd.entries { // evict an arbitrary key
			delete(sd.entries, old)
			break
		}
	}
	sd.entries[k] = e
}

// computeSeriesID computes the Prometheus labels for the request or connection
// r, and returns them as the ID of a time series. There is one label string for
// each metric of the type in k.kind, such as HTTP or TCP. The label overrides
// from the stats configuration k.config are applied.
func computeSeriesID(k *seriesKey, r *telemetry.Record) seriesID {
	labels := peerLabels(r, k.config.hostFallback)
	switch k.kind {
	case seriesKindHTTP:
		labels = append(labels, httpLabels(r)...)
	case seriesKindTCP:
		labels = append(labels, tcpLabels(r)...)
	}
	id, values := seriesID{kind: k.kind}, splitCELResults(k.concatenatedCELResults)
	for i, metric := range metricsByTrafficType[k.kind] {
		if same := k.config.firstMetricWithSameLabels[metric]; same != metric {
			id.labelTextPerMetric[i] = id.labelTextPerMetric[slices.Index(metricsByTrafficType[k.kind],
				same)]
			continue
		}
		if rules := k.config.overrideRules[metric]; isMetricDropped(rules, values) {
			id.labelTextPerMetric[i] = droppedMetricMarker
		} else {
			id.labelTextPerMetric[i] = applyLabelOverrides(rules, labels, values)
		}
	}
	return id
}

func (m *Mesh) newSeries(id seriesID) *timeSeriesGroup {
	s := &timeSeriesGroup{}
	for i, metric := range metricsByTrafficType[id.kind] {
		s.valuePerMetric[i] = m.ensureValueLocked(valueKey{metric, id.labelTextPerMetric[i]})
		s.valuePerMetric[i].refCount++
	}
	return s
}

func (m *Mesh) ensureValueLocked(id valueKey) *metricValue {
	if c := m.values[id]; c != nil {
		return c
	}
	c := &metricValue{metricAndLabels: id}
	if isHistogram(id.metricIndex) {
		c.histogram = newHistogram(m.bucketBounds[id.metricIndex])
	}
	if id.renderedLabels != droppedMetricMarker {
		m.values[id] = c
	}
	return c
}

// overflowSeriesLocked returns the catch-all time series that is used once
// MaxSeries has been reached, and increments the overflow counter. Its workload
// labels are "unknown", but it keeps the total request counts correct. The
// caller must hold m.mu for writing.
func (m *Mesh) overflowSeriesLocked(k seriesKey) *timeSeriesGroup {
	if m.seriesOverflowCount.Add(1) == 1 {
		m.opts.Logger.Warn("reached the limit on label sets for Istio metrics; new label sets are merged into one series with the label value unknown. "+
			"Find the high-cardinality labels at /series on the admin port and remove them with tagOverrides in a Telemetry resource",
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

func (m *Mesh) forEachCacheShard(f func(*seriesCacheShard)) {
	for i := range m.seriesCacheShards {
		m.seriesCacheShards[i].mu.Lock()
		f(&m.seriesCacheShards[i])
		m.seriesCacheShards[i].mu.Unlock()
	}
}

// cacheKeysPerTimeSeries determines the capacity of the time series lookup
// cache, which is cacheKeysPerTimeSeries * MaxSeries keys. With the default
// MaxSeries, that is 100,000 keys, or 30 MB.
const cacheKeysPerTimeSeries = 10

// sweepIntervalAtSeriesLimit applies when the number of time series has reached
// MaxSeries. A request that needs a new series then triggers a scan that
// removes idle series, but at most once per this interval.
const sweepIntervalAtSeriesLimit = idleSeriesSweepInterval / 6

// idleSeriesSweepInterval limits how often Prometheus scrapes trigger a scan
// that removes idle time series. The interval is at most a tenth of a series'
// idle timeout, so a series is not removed much later than its timeout.
const idleSeriesSweepInterval = time.Minute

// highCardinalityIdleTimeout is how long an unused series is kept while there
// are many series, which makes scrapes large. It is twice Prometheus's lookback
// period of 5 minutes, so that queries over a recent window do not lose their
// last samples.
const highCardinalityIdleTimeout = 10 * time.Minute

// unlimitedIdleTime is the maximum duration. Passing it to removeIdleLocked
// disables that function's additional limit on idle time. Each time series is
// then removed only after its configured idle timeout.
const unlimitedIdleTime time.Duration = math.MaxInt64

func (m *Mesh) sweepIdleSeries(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case now.Sub(m.lastIdleSweepTime) < idleSeriesSweepInterval:
	case len(m.seriesByLabels) > m.opts.MaxSeries/2:
		m.removeIdleLocked(now, highCardinalityIdleTimeout)
	default:
		m.removeIdleLocked(now, unlimitedIdleTime)
	}
}

// removeIdleLocked removes each time series that has been unused for longer
// than maxIdle or its configured idle timeout, whichever is shorter. The caller
// must hold m.mu for writing.
//
// It also removes cache entries that have not been used since the previous
// call. Entries are removed sooner than series because each keeps its stats
// configuration in memory.
//
// A concurrent request never updates a removed series. It can find a series in
// two ways:
//   - Through a cache shard's map. The request marks the series as used while
//     it holds the shard's lock. If that happens before this function visits
//     the shard, the series is kept. If it happens later, the entry is gone,
//     and the request waits in findOrCreateSeries until this function returns.
//   - Through a shard's lastFoundEntry, without a lock. The request marks the
//     series as used and then checks its deleted flag. This function sets the
//     deleted flag and then checks for use again. At least one side sees the
//     other's write.
func (m *Mesh) removeIdleLocked(now time.Time, maxIdle time.Duration) {
	m.lastIdleSweepTime = now
	maps.DeleteFunc(m.statsConfigs, func(_ string, p weak.Pointer[statsConfig]) bool { return p.Value() == nil })
	second, maxIdleSeconds := m.secondOf(now), int64(maxIdle/time.Second)
	m.forEachCacheShard(func(sh *seriesCacheShard) {
		last := sh.lastFoundEntry.Load()
		if last != nil && (!last.recentlyUsed.Load() || last.isExpired(second, maxIdleSeconds)) {
			sh.lastFoundEntry.Store(nil) // let the entry be garbage collected
		}
		for k, e := range sh.entries {
			// A key that overflowed may fit within the limit now.
			if !e.recentlyUsed.Swap(false) || e.isExpired(second, maxIdleSeconds) || e.isOverflow {
				delete(sh.entries, k)
			}
		}
	})
	for id, s := range m.seriesByLabels {
		if !s.isExpired(second, maxIdleSeconds) {
			continue
		}
		s.deleted.Store(true)
		if !s.isExpired(second, maxIdleSeconds) {
			s.deleted.Store(false)
			continue
		}
		delete(m.seriesByLabels, id)
		for _, c := range s.valuePerMetric[:len(metricsByTrafficType[id.kind])] {
			c.refCount--
			if c.refCount == 0 {
				m.releaseExemplars(c)
				delete(m.values, c.metricAndLabels)
			}
		}
	}
}
