package lua

import (
	"fmt"
	"hash/maphash"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

const (
	// maxSourceBytes is the maximum size of a script. A TrafficExtension allows
	// 64 KiB, but an EnvoyFilter sets no limit.
	maxSourceBytes = 1 << 20
	// maxLuaStates limits the number of Lua states for one script on a machine
	// with many CPUs, because the states share the memory that the script may
	// retain.
	maxLuaStates = 8
	// baseExecutionStepLimit is the number of interpreter steps that one call
	// of a script may use, which is a few tenths of a second.
	// executionStepsPerBodyByte is added for each byte of a body that the
	// script receives, which is enough to parse or hash the body in Lua.
	// Waiting costs no steps.
	baseExecutionStepLimit    = 50_000_000
	executionStepsPerBodyByte = 300
)

// A loadedScript is the source code of a Lua script together with the Lua
// interpreter states that run it.
//
// The number of states is fixed, like the number of Envoy's worker threads, and
// all requests on a connection use the same state. A request that waits for a
// body or an HTTP call does not block other requests on its state.
type loadedScript struct {
	source                      string
	filterDeps                  *deps.FilterDependencies
	hasOnRequest, hasOnResponse bool // the script defines these functions
	mayModifyHTTPBody           bool // the source mentions setBytes
	unsupportedFeatureWarnings  []string
	stepLimit                   int // baseExecutionStepLimit, except in tests
	// metricsMemoryBytes is the memory of the script's metrics, limited by
	// maxStatBytes. It is guarded by scriptStats.mu.
	metricsMemoryBytes int

	memoryBudget           *scriptMemoryBudget
	seedForPickingLuaState maphash.Seed
	luaStates              []lazyLuaState
}

// A lazyLuaState holds a Lua state, which is created when a request first needs
// it.
type lazyLuaState struct {
	loadMu sync.Mutex
	state  atomic.Pointer[luaStateWithScript]
}

// loadScript loads the Lua script in source. It validates the script by running
// its top-level code once.
func loadScript(source string, o *deps.FilterDependencies) (*loadedScript, error) {
	if len(source) > maxSourceBytes {
		return nil, fmt.Errorf("script size of %d KiB exceeds the limit of %d KiB", len(source)>>10, maxSourceBytes>>10)
	}
	p := &loadedScript{
		source: source, filterDeps: o, mayModifyHTTPBody: strings.Contains(source, "setBytes"),
		stepLimit:    baseExecutionStepLimit,
		memoryBudget: &scriptMemoryBudget{budget: o.MemoryBudget}, seedForPickingLuaState: maphash.MakeSeed(),
		luaStates: make([]lazyLuaState, min(runtime.GOMAXPROCS(0), maxLuaStates)),
	}
	// Whether a script is valid must not depend on the current load.
	s, err := p.newState(&scriptMemoryBudget{budget: o.MemoryBudget, checkLimitsWithoutReserving: true},
		p.recordUnsupportedFeature)
	if err != nil {
		return nil, err
	}
	p.hasOnRequest, p.hasOnResponse = !s.onRequest.IsNil(), !s.onResponse.IsNil()
	runtime.AddCleanup(p, (*scriptMemoryBudget).releaseAll, p.memoryBudget)
	return p, nil
}

// lockLuaState locks and returns the Lua state that serves conn.
func (p *loadedScript) lockLuaState(conn *filter.Conn) (*luaStateWithScript, error) {
	// The remote address identifies the HBONE connection, which is what Envoy
	// binds to a worker.
	slot := &p.luaStates[maphash.Comparable(p.seedForPickingLuaState, conn.RemoteAddr)%uint64(len(p.luaStates))]
	for {
		s := slot.state.Load()
		if s == nil {
			if err := p.createLuaStateIfMissing(slot); err != nil {
				return nil, err
			}
			continue
		}
		s.Lock()
		if !s.isClosedToNewCalls {
			return s, nil
		}
		s.Unlock()
		slot.state.CompareAndSwap(s, nil)
	}
}

func (p *loadedScript) createLuaStateIfMissing(slot *lazyLuaState) error {
	slot.loadMu.Lock()
	defer slot.loadMu.Unlock()
	if slot.state.Load() != nil {
		return nil
	}
	s, err := p.newState(p.memoryBudget, nil)
	slot.state.Store(s)
	return err
}

// recordUnsupportedFeature checks whether r, a name that the Lua script uses,
// refers to a feature that this proxy does not support. If so, it records a
// warning for the unsupported-configuration report.
func (p *loadedScript) recordUnsupportedFeature(r vm.UndeclaredReference) {
	const maxNotes = 20
	problem := r.UnsupportedMessage()
	if method, ok := strings.CutPrefix(r.Name, ":"); ok && unsupportedMethods[method] != "" {
		problem = method + " is not supported: " + unsupportedMethods[method]
	}
	if problem == "" || len(p.unsupportedFeatureWarnings) == maxNotes {
		return
	}
	if note := fmt.Sprintf("script line %d: %s", r.Line,
		problem); !slices.Contains(p.unsupportedFeatureWarnings, note) {
		p.unsupportedFeatureWarnings = append(p.unsupportedFeatureWarnings, note)
	}
}

const stubbedAPIMethodWarning = "it returns an empty value"

// unsupportedMethods maps each method of Envoy's Lua API that has no effect in
// this proxy to a description of the behavior here.
var unsupportedMethods = map[string]string{
	"setUpstreamOverrideHost":       "the load balancer chooses the endpoint",
	"drainConnectionUponCompletion": "the connection stays open",
	"setHttp1ReasonPhrase":          "the standard reason phrase is sent",
	"dynamicTypedMetadata":          "it returns nothing",
	"validFromPeerCertificate":      "it returns 0",
	"expirationPeerCertificate":     "it returns 0",

	"serialNumberPeerCertificate":              stubbedAPIMethodWarning,
	"serialNumberPeerCertificateIssuer":        stubbedAPIMethodWarning,
	"sha256PeerCertificateDigest":              stubbedAPIMethodWarning,
	"sha256PeerCertificateIssuerDigest":        stubbedAPIMethodWarning,
	"urlEncodedPemEncodedPeerCertificate":      stubbedAPIMethodWarning,
	"urlEncodedPemEncodedPeerCertificateChain": stubbedAPIMethodWarning,
	"issuerPeerCertificate":                    stubbedAPIMethodWarning, "oidsPeerCertificate": stubbedAPIMethodWarning,
	"oidsLocalCertificate": stubbedAPIMethodWarning,
}
