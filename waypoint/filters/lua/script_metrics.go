package lua

import (
	"errors"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// scriptStats holds the metrics that scripts create, named http.lua.NAME. All
// scripts share one namespace. It is safe for concurrent use.
type scriptStats struct {
	registry *metrics.Stats

	mu            sync.Mutex
	isGaugeByName map[string]bool // false for a counter
}

const (
	// maxStatBytes limits the memory of the metrics that one script creates. A
	// script may derive their names from requests, and they are never removed.
	maxStatBytes = 1 << 20
	// statOverheadBytes is the memory that a metric uses in addition to its
	// name, in bytes.
	statOverheadBytes = 64
)

var errTooManyStats = errors.New("the script exceeded its limit of 1 MiB for the names of statistics")

func newScriptStats(all *metrics.Stats) *scriptStats {
	return &scriptStats{registry: all, isGaugeByName: map[string]bool{"executions": false, "errors": false}}
}

// register records the name and type of a metric that a Lua script creates, and
// returns the metric's full name. It aborts the script if the name is already
// used for another type of metric, or if the script's metrics would use more
// memory than maxStatBytes.
func (s *scriptStats) register(t *vm.Thread, name string, gauge bool) string {
	name = strings.Map(func(r rune) rune {
		if r <= ' ' || r == '{' || r == '}' || r == ':' {
			return '_'
		}
		return r
	}, name)
	ls := runningScriptCall(t).luaState.script
	s.mu.Lock()
	defer s.mu.Unlock()
	isGauge, known := s.isGaugeByName[name]
	switch {
	case known && isGauge != gauge:
		abortScriptf("statistic %.100q already exists with another type", name)
	case !known && ls.metricsMemoryBytes+len(name)+statOverheadBytes > maxStatBytes:
		vm.AbortScript(errTooManyStats)
	case !known:
		s.isGaugeByName[strings.Clone(name)] = gauge
		ls.metricsMemoryBytes += len(name) + statOverheadBytes
	}
	return "http.lua." + name
}

// A histogram is a script's histogram metric. It keeps only the sum and the
// number of the recorded values.
type histogram struct{ sum, count *metrics.Counter }

// statsMethods returns the methods of handle:stats().
func statsMethods() vm.NativeFuncsByName {
	counter := func(t *vm.Thread, suffix string) *metrics.Counter {
		s := selfUserdata[*scriptStats](t)
		return s.registry.Counter(s.register(t, t.CheckString(2)+suffix, false))
	}
	return vm.NativeFuncsByName{
		"counter": func(t *vm.Thread) int { return runningScriptCall(t).pushObject(t, counterClass, counter(t, "")) },
		"gauge": func(t *vm.Thread) int {
			s := selfUserdata[*scriptStats](t)
			return runningScriptCall(t).pushObject(t, gaugeClass,
				s.registry.Gauge(s.register(t, t.CheckString(2), true)))
		},
		"histogram": func(t *vm.Thread) int {
			switch unit := t.OptString(3, "unspecified"); unit {
			case "ms", "milliseconds", "microseconds", "nanoseconds", "bytes", "unspecified":
			default:
				t.Errorf("invalid histogram unit '%.100s'", unit)
			}
			return runningScriptCall(t).pushObject(t, histogramClass,
				histogram{counter(t, "_sum"), counter(t, "_count")})
		},
	}
}

// metricDeltaArg returns the argument by which a metric changes. It raises an
// error if the argument is negative.
func metricDeltaArg(t *vm.Thread) int64 {
	n := int64(t.CheckNumber(2))
	if n < 0 {
		t.Errorf("the amount must be non-negative")
	}
	return n
}

func counterMethods() vm.NativeFuncsByName {
	of := selfUserdata[*metrics.Counter]
	return vm.NativeFuncsByName{
		"inc": func(t *vm.Thread) int {
			of(t).Inc()
			return 0
		},
		"add": func(t *vm.Thread) int {
			of(t).Add(uint64(metricDeltaArg(t)))
			return 0
		},
		"value": func(t *vm.Thread) int { return t.Return(vm.NumberValue(float64(of(t).Value()))) },
	}
}

func gaugeMethods() vm.NativeFuncsByName {
	of := selfUserdata[*metrics.Gauge]
	return vm.NativeFuncsByName{
		"inc": func(t *vm.Thread) int {
			of(t).Add(1)
			return 0
		},
		"dec": func(t *vm.Thread) int {
			of(t).Add(-1)
			return 0
		},
		"add": func(t *vm.Thread) int {
			of(t).Add(metricDeltaArg(t))
			return 0
		},
		"sub": func(t *vm.Thread) int {
			of(t).Add(-metricDeltaArg(t))
			return 0
		},
		"set": func(t *vm.Thread) int {
			of(t).Set(uint64(metricDeltaArg(t)))
			return 0
		},
		"value": func(t *vm.Thread) int { return t.Return(vm.NumberValue(float64(of(t).Value()))) },
	}
}

func histogramMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{"recordValue": func(t *vm.Thread) int {
		h := selfUserdata[histogram](t)
		h.sum.Add(uint64(metricDeltaArg(t)))
		h.count.Inc()
		return 0
	}}
}
