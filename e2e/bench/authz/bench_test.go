package authzbench

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
)

// BenchmarkEngines measures every engine on the request that only the last
// policy allows.
func BenchmarkEngines(b *testing.B) {
	for _, name := range slices.Sorted(maps.Keys(EngineConstructors)) {
		for _, n := range PolicyCounts {
			b.Run(fmt.Sprintf("engine=%s/policies=%d", name, n), func(b *testing.B) {
				engine := cachedEngine(b, name, n)
				runWithCPUTime(b, func() {
					if allowed, err := engine.Decide(LastPolicyRequest); err != nil || !allowed {
						b.Fatalf("Decide() = %v, %v, want true, nil", allowed, err)
					}
				})
			})
		}
	}
}

// engineCache holds the engines built so far. With -count, each benchmark runs
// several times, and some engines take seconds to build.
var engineCache = map[string]Decider{}

func cachedEngine(b *testing.B, name string, n int) Decider {
	key := engineBenchmarkName(name, n)
	if engineCache[key] == nil {
		engine, err := EngineConstructors[name](GenerateRules(n))
		if err != nil {
			b.Fatal(err)
		}
		engineCache[key] = engine
	}
	return engineCache[key]
}

// getCachedRBACWith10kPolicies returns ExactMatchRBAC(10_000), which it builds
// only once.
var getCachedRBACWith10kPolicies = sync.OnceValues(func() (*rbacv3.RBAC, Request) { return ExactMatchRBAC(10_000) })

// BenchmarkTarget measures the operations that [PerformanceTargets] sets limits
// for.
func BenchmarkTarget(b *testing.B) {
	exactRules, match := getCachedRBACWith10kPolicies()
	for _, c := range []struct {
		name  string
		rules *rbacv3.RBAC
		r     Request
	}{
		{"set=get-only", AllowGETOnlyRBAC(), Request{Method: "GET", Path: "/"}},
		{"set=exact-10000x10", exactRules, match},
	} {
		b.Run("decide/"+c.name, func(b *testing.B) {
			set, err := rbac.Compile(c.rules)
			if err != nil {
				b.Fatal(err)
			}
			state := clientIdentityState(c.r.Principal)
			r := &authz.Request{
				HTTP:        true,
				Method:      c.r.Method,
				Path:        c.r.Path,
				Authority:   "shop:8080",
				FilterState: &state,
			}
			runWithCPUTime(b, func() {
				if d := set.Decide(r); !d.Allowed {
					b.Fatalf("Decide() = %v, want allowed", d)
				}
			})
		})
	}
	b.Run("compile/set=exact-10000x10", func(b *testing.B) {
		before := liveHeapBytes()
		var set *authz.PolicySet
		runWithCPUTime(b, func() {
			var err error
			if set, err = rbac.Compile(exactRules); err != nil {
				b.Fatal(err)
			}
		})
		b.ReportMetric(float64(liveHeapBytes())-float64(before), "heap-bytes")
		runtime.KeepAlive(set)
		runtime.KeepAlive(exactRules)
	})
}

// runWithCPUTime calls run in the benchmark loop and reports the CPU time,
// including garbage collection, in addition to the wall-clock time. CPU time is
// comparable with Envoy's result and is less affected by other processes.
func runWithCPUTime(b *testing.B, run func()) {
	runtime.GC() // collect garbage from earlier work
	b.ReportAllocs()
	b.ResetTimer()
	began := processCPUTime(b)
	for b.Loop() {
		run()
	}
	b.ReportMetric((processCPUTime(b)-began).Seconds()*1e9/float64(b.N), CPUUnit)
}

// processCPUTime returns the user and system CPU time of this process.
func processCPUTime(b *testing.B) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// liveHeapBytes returns the size of the reachable heap.
func liveHeapBytes() uint64 {
	runtime.GC()
	runtime.GC() // frees finalized and pooled objects
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}
