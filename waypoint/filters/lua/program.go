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
	// maxSource is the size of the largest script, in bytes. A TrafficExtension
	// allows 64 KiB, but an EnvoyFilter has no limit of its own.
	maxSourceBytes = 1 << 20
	// maxStates limits the states of a script on a machine with many CPUs,
	// because they share the memory that the script may retain.
	maxStates = 8
	// baseSteps is what one call of a script may spend: a few tenths of a second.
	// stepsPerByte is added for each byte of a body that it receives, which is
	// enough to parse or hash the body in Lua. Waiting costs no steps.
	baseSteps    = 50_000_000
	stepsPerByte = 300
)

// program is a script together with the Lua states that run it.
//
// Like Envoy with its worker threads, a program has a fixed number of states,
// and all requests on a connection use the same one. A request that waits for a
// body or an HTTP call does not block the others on its state.
type program struct {
	source                      string
	deps                        *deps.Deps
	hasOnRequest, hasOnResponse bool // whether the script defines these functions
	changesBodies               bool // the text mentions setBytes
	notes                       []string
	stepLimit                   int // baseSteps, except in tests
	statBytes                   int // see maxStatBytes; guarded by scriptStats.mu

	memory *memoryAccount
	seed   maphash.Seed
	slots  []stateSlot
}

// slot holds a state, which is created when a request first needs it.
type stateSlot struct {
	loadMu sync.Mutex
	state  atomic.Pointer[scriptState]
}

// newProgram checks a script by running its top-level code once.
func newProgram(source string, o *deps.Deps) (*program, error) {
	if len(source) > maxSourceBytes {
		return nil, fmt.Errorf("script size of %d KiB exceeds the limit of %d KiB", len(source)>>10, maxSourceBytes>>10)
	}
	p := &program{
		source: source, deps: o, changesBodies: strings.Contains(source, "setBytes"), stepLimit: baseSteps,
		memory: &memoryAccount{budget: o.Budget}, seed: maphash.MakeSeed(),
		slots: make([]stateSlot, min(runtime.GOMAXPROCS(0), maxStates)),
	}
	// Whether a script is valid must not depend on the current load.
	s, err := p.newState(&memoryAccount{budget: o.Budget, dryRun: true}, p.noteUnsupported)
	if err != nil {
		return nil, err
	}
	p.hasOnRequest, p.hasOnResponse = !s.onRequest.IsNil(), !s.onResponse.IsNil()
	runtime.AddCleanup(p, (*memoryAccount).releaseAll, p.memory)
	return p, nil
}

// acquire returns the locked state for a connection.
func (p *program) acquireState(conn *filter.Conn) (*scriptState, error) {
	// The remote address identifies the HBONE connection, which is what Envoy
	// binds to a worker.
	slot := &p.slots[maphash.Comparable(p.seed, conn.Remote)%uint64(len(p.slots))]
	for {
		s := slot.state.Load()
		if s == nil {
			if err := p.fillSlot(slot); err != nil {
				return nil, err
			}
			continue
		}
		s.Lock()
		if !s.retired {
			return s, nil
		}
		s.Unlock()
		slot.state.CompareAndSwap(s, nil)
	}
}

func (p *program) fillSlot(slot *stateSlot) error {
	slot.loadMu.Lock()
	defer slot.loadMu.Unlock()
	if slot.state.Load() != nil {
		return nil
	}
	s, err := p.newState(p.memory, nil)
	slot.state.Store(s)
	return err
}

// note records a use of an unsupported feature.
func (p *program) noteUnsupported(r vm.Reference) {
	const maxNotes = 20
	problem := r.Unsupported()
	if method, ok := strings.CutPrefix(r.Name, ":"); ok && unsupportedMethods[method] != "" {
		problem = method + " is not supported: " + unsupportedMethods[method]
	}
	if problem == "" || len(p.notes) == maxNotes {
		return
	}
	if note := fmt.Sprintf("script line %d: %s", r.Line, problem); !slices.Contains(p.notes, note) {
		p.notes = append(p.notes, note)
	}
}

const noteReturnsEmpty = "it returns an empty value"

// unsupportedMethods lists the methods of Envoy's objects that have no effect
// here, and what happens instead.
var unsupportedMethods = map[string]string{
	"setUpstreamOverrideHost":       "the load balancer chooses the endpoint",
	"drainConnectionUponCompletion": "the connection stays open",
	"setHttp1ReasonPhrase":          "the standard reason phrase is sent",
	"dynamicTypedMetadata":          "it returns nothing",
	"validFromPeerCertificate":      "it returns 0",
	"expirationPeerCertificate":     "it returns 0",

	"serialNumberPeerCertificate": noteReturnsEmpty, "serialNumberPeerCertificateIssuer": noteReturnsEmpty,
	"sha256PeerCertificateDigest": noteReturnsEmpty, "sha256PeerCertificateIssuerDigest": noteReturnsEmpty,
	"urlEncodedPemEncodedPeerCertificate":      noteReturnsEmpty,
	"urlEncodedPemEncodedPeerCertificateChain": noteReturnsEmpty,
	"issuerPeerCertificate":                    noteReturnsEmpty, "oidsPeerCertificate": noteReturnsEmpty,
	"oidsLocalCertificate": noteReturnsEmpty,
}
