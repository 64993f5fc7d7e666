package admin

import (
	"fmt"
	"net/http"
	"runtime/metrics"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
)

// serveMemory serves /memory as an envoy.admin.v3.Memory message, filled with
// the closest Go runtime equivalents.
func (s *Server) serveMemory(w http.ResponseWriter, _ *http.Request) {
	writeProtoJSON(w, readMemoryUsage())
}

// readMemoryUsage returns the memory usage in bytes. It uses runtime/metrics,
// which does not stop the world.
func readMemoryUsage() *adminv3.Memory {
	v := readRuntimeMetrics(
		"/memory/classes/heap/objects:bytes",  // live and not yet collected objects
		"/memory/classes/heap/unused:bytes",   // reserved for objects but unused
		"/memory/classes/heap/free:bytes",     // free, but not yet released
		"/memory/classes/heap/released:bytes", // released to the operating system
		"/memory/classes/total:bytes",         // mapped by the runtime
	)
	objects := v[0].Value.Uint64()
	unused := v[1].Value.Uint64()
	free := v[2].Value.Uint64()
	released := v[3].Value.Uint64()
	total := v[4].Value.Uint64()
	return &adminv3.Memory{
		Allocated:          objects,
		HeapSize:           objects + unused + free,
		PageheapUnmapped:   released,
		PageheapFree:       free,
		TotalPhysicalBytes: total - released,
	}
}

func readRuntimeMetrics(names ...string) []metrics.Sample {
	samples := make([]metrics.Sample, len(names))
	for i, n := range names {
		samples[i].Name = n
	}
	metrics.Read(samples)
	return samples
}

// serveLockContention serves /contention. It reports the time spent waiting for
// locks, whereas Envoy reports CPU cycles.
func (s *Server) serveLockContention(w http.ResponseWriter, _ *http.Request) {
	v := readRuntimeMetrics("/sync/mutex/wait/total:seconds")
	writeResponse(w, http.StatusOK, contentTypeText,
		fmt.Sprintf("goroutines have waited a total of %.6f s for locks; see /debug/pprof/mutex for details\n",
			v[0].Value.Float64()))
}
