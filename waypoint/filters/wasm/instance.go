package wasm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/meter"
)

// event is a function that a plugin has for the host to call.
type event uint8

const (
	onContextCreate event = iota
	onVMStart
	onConfigure
	onRequestHeaders
	onRequestBody
	onRequestTrailers
	onResponseHeaders
	onResponseBody
	onResponseTrailers
	onDone
	onLog
	onDelete
	onTick
	onQueueReady
	onHTTPCallResponse
	onGRPCInitialMetadata
	onGRPCReceive
	onGRPCTrailingMetadata
	onGRPCClose
	events
)

// eventsOf are those of the parts of a request, and of its answer.
var eventsOf = [...]struct{ head, body, trailers event }{
	request:  {onRequestHeaders, onRequestBody, onRequestTrailers},
	response: {onResponseHeaders, onResponseBody, onResponseTrailers},
}

// eventNames are theirs in the ABI.
var eventNames = [events]string{
	"proxy_on_context_create", "proxy_on_vm_start", "proxy_on_configure",
	"proxy_on_request_headers", "proxy_on_request_body", "proxy_on_request_trailers",
	"proxy_on_response_headers", "proxy_on_response_body", "proxy_on_response_trailers",
	"proxy_on_done", "proxy_on_log", "proxy_on_delete", "proxy_on_tick", "proxy_on_queue_ready", "proxy_on_http_call_response",
	"proxy_on_grpc_receive_initial_metadata", "proxy_on_grpc_receive", "proxy_on_grpc_receive_trailing_metadata", "proxy_on_grpc_close",
}

// rootID is the context of the plugin itself, beside those of its requests.
const rootID = 1

// random is where a plugin gets its random bytes from. The runtime's own are the same in every instance, of every pod.
type random struct{ in *instance }

func (r random) Read(p []byte) (int, error) {
	r.in.spend(len(p))
	return rand.Read(p)
}

// patience is how long a call waits for another one in the same instance before it goes to another.
const patience = 10 * time.Millisecond

// instance is a running copy of a plugin's module, with a memory of its own. Who has entered it may call it, one at a time; it is the context of these calls, by which
// the host's functions know it.
type instance struct {
	context.Context
	p         *plugin
	mod       api.Module
	memory    api.Memory
	linear    *linearMemory
	slices    api.MutableGlobal
	stackSize api.MutableGlobal
	alloc     api.Function
	on        [events]api.Function // nil: it has not been called so far. Each takes 12 KB

	gate *gate
	// broken: a call has failed in the middle, so its memory may be in disorder. Requests that it has go on as their failure policy says.
	broken atomic.Bool
	// overLimit is set before broken if one of the proxy's limits was the cause.
	overLimit atomic.Bool
	// footprint is the memory that the instance needed to start.
	footprint int64

	// What follows belongs to who is inside.
	stack     [8]uint64
	size      [1]uint64     // of what is to be allocated, and where it is
	workLeft  int           // for the current call; see maxWork
	starting  bool          // the start-up limits apply
	done      chan struct{} // closed by proxy_done; nil unless the host waits for that
	lastID    uint32
	streams   map[uint32]*stream
	current   *stream              // that the plugin means: that of the event under way, unless it has chosen another; nil: itself
	dialogues map[uint64]*dialogue // gRPC calls that are under way, by their numbers
	answer    *answer              // to a call of the plugin's, which it is told of
	config    []byte               // that it may read now, with which of the two
	configOf  uint64
	ticks     chan struct{} // closed when the plugin sets its timer anew; nil: it has none
}

type instanceKey struct{}

// Value finds the instance in a call's context.
func (in *instance) Value(key any) any {
	if key == (instanceKey{}) {
		return in
	}
	return nil
}

// newInstance starts a copy of the plugin's module, and configures it.
func newInstance(p *plugin) (*instance, error) {
	in := &instance{Context: context.Background(), p: p, gate: shut(), lastID: rootID, streams: map[uint32]*stream{}, dialogues: map[uint64]*dialogue{}}
	err := in.load()
	if err != nil {
		in.spoil()
	}
	in.leave() // in any case: its timer and its calls may have begun, and wait to get in
	return in, err
}

func (in *instance) load() error {
	var err error
	if in.linear, err = newLinearMemory(in.p.h.memory, in.p.module.size); err != nil {
		return err
	}
	in.starting, in.workLeft = true, startupWork
	mod, err := in.p.module.runtime.InstantiateModule(experimental.WithMemoryAllocator(in, in.linear), in.p.module.code, in.p.moduleConfig().WithRandSource(random{in}))
	if err != nil {
		return in.explain(err)
	}
	in.mod, in.memory = mod, mod.Memory()
	in.slices, _ = mod.ExportedGlobal(meter.Slices).(api.MutableGlobal)
	in.stackSize, _ = mod.ExportedGlobal(meter.Stack).(api.MutableGlobal)
	for _, name := range []string{"proxy_on_memory_allocate", "malloc"} {
		if in.alloc == nil {
			in.alloc = mod.ExportedFunction(name)
		}
	}
	if in.slices == nil || in.memory == nil || in.alloc == nil {
		return errors.New("not a Proxy-Wasm module: it does not export proxy_on_memory_allocate")
	}
	err = in.begin()
	in.on[onVMStart], in.on[onConfigure] = nil, nil // They are not called again.
	in.starting, in.footprint = false, in.linear.reserved
	return err
}

// spoil terminates the instance, frees its memory, and wakes the requests that
// wait for it. The caller must be inside the instance.
func (in *instance) spoil() {
	in.broken.Store(true)
	for _, s := range in.streams {
		s.wakeUp()
	}
	for _, d := range in.dialogues {
		d.cancel()
	}
	in.tick(0)
	if in.mod != nil {
		_ = in.mod.Close(in) // The cause of the termination is already known.
	}
	if in.linear != nil {
		in.linear.release()
	}
	// Long-lived requests may still point to the instance.
	clear(in.streams)
	clear(in.on[:])
	in.mod, in.memory, in.alloc, in.slices, in.stackSize = nil, nil, nil, nil, nil
}

// lost returns the error for a request whose instance has terminated.
func (in *instance) lost() error {
	if in.overLimit.Load() {
		return limitError("the plugin instance exceeded a limit and lost the request's state")
	}
	return errBroken
}

// shutdownTimeout is how long a plugin can delay its shutdown.
const shutdownTimeout = 30 * time.Second

// shutDown terminates an instance of a plugin that is no longer configured. If
// proxy_on_done returns false, the plugin's timer and calls keep running until it
// calls proxy_done, for example after it has flushed its telemetry.
func (in *instance) shutDown() {
	if !in.back() {
		return
	}
	done := make(chan struct{})
	in.done = done
	finished, err := in.run(nil, onDone, rootID)
	if err == nil && finished == 0 && in.p.module.has[onDone] {
		in.leave()
		select {
		case <-done:
		case <-time.After(shutdownTimeout):
		}
		in.gate.enter()
	}
	defer in.leave()
	if !in.broken.Load() {
		_, err = in.run(nil, onDelete, rootID)
	}
	if err != nil {
		in.p.mistake(err)
	}
	in.spoil()
}

// pluginDone implements proxy_done. As in Envoy, only the root context can delay
// its end.
func pluginDone(in *instance, _ []uint64) result {
	if in.done == nil || in.current != nil {
		return statusNotFound
	}
	close(in.done)
	in.done = nil
	return statusOK
}

// begin runs what comes before the first request.
func (in *instance) begin() error {
	entryPoints := []string{"_start"}
	if in.mod.ExportedFunction("_initialize") != nil {
		entryPoints = []string{"_initialize", "main"}
	}
	for _, name := range entryPoints {
		if f := in.mod.ExportedFunction(name); f != nil {
			in.allow(meter.StartupSlices, startupWork)
			args := make([]uint64, len(f.Definition().ParamTypes())) // argc and argv are 0.
			if _, err := f.Call(in, args...); err != nil {
				return in.explain(err)
			}
		}
	}
	if _, err := in.run(nil, onContextCreate, rootID, 0); err != nil {
		return err
	}
	in.config, in.configOf = in.p.vmConfig, bufferVMConfig
	ok, err := in.run(nil, onVMStart, rootID, uint64(len(in.config)))
	if err == nil && (ok != 0 || !in.p.module.has[onVMStart]) {
		in.config, in.configOf = in.p.config, bufferPluginConfig
		ok, err = in.run(nil, onConfigure, rootID, uint64(len(in.config)))
	}
	in.config, in.configOf = nil, 0
	if err == nil && ok == 0 && in.p.module.has[onConfigure] {
		return errors.New("plugin rejected its configuration")
	}
	return err
}

// run calls a function of the plugin for a request, nil: for the plugin itself. Without such a function it returns 0. An error breaks the instance.
func (in *instance) run(s *stream, e event, args ...uint64) (uint32, error) {
	f := in.on[e]
	if f == nil {
		if in.broken.Load() {
			return 0, in.lost()
		}
		if !in.p.module.has[e] {
			return 0, nil
		}
		f = in.mod.ExportedFunction(eventNames[e])
		in.on[e] = f
	}
	switch {
	case in.starting:
		in.allow(meter.StartupSlices, startupWork)
	case s != nil:
		in.allow(maxSlices+min(s.bodyBytes/bytesPerSlice, maxBodySlices), maxWork+4*s.bodyBytes)
	default:
		in.allow(maxSlices, maxWork)
	}
	in.current = s
	copy(in.stack[:], args)
	err := f.CallWithStack(in, in.stack[:])
	in.current = nil
	if err != nil {
		err = in.explain(err)
		in.overLimit.Store(isLimit(err))
		in.spoil()
		return 0, err
	}
	return uint32(in.stack[0]), nil //nolint:gosec // the upper half means nothing
}

// explain turns the error of a call into a single line that names its cause.
func (in *instance) explain(err error) error {
	if limit, ok := errors.AsType[limitError](err); ok {
		return limit
	}
	if short, ok := errors.AsType[*memoryError](err); ok {
		return short
	}
	text, _, _ := strings.Cut(err.Error(), "\n")
	if in.slices == nil {
		return errors.New(text)
	}
	switch left := int32(in.slices.Get()); { //nolint:gosec // It is an i32.
	case left == meter.StackExceeded:
		return limitError("plugin exceeded its call stack limit, possibly in an infinite recursion")
	case left == meter.TableExceeded:
		return limitError("plugin exceeded its table size limit")
	case left <= 0:
		return limitError(fmt.Sprintf("plugin exceeded its execution limit, possibly in an infinite loop (%s)", text))
	}
	return errors.New(text)
}

// enter waits to get in. false: somebody has been inside for longer than patience, or the instance is broken.
func (in *instance) enter() bool { return in.gate.within(patience) && in.healthy() }

// back is enter for a request that this instance knows: no other one will do. It waits for as long as others are inside; each of their calls ends by itself.
func (in *instance) back() bool {
	in.gate.enter()
	return in.healthy()
}

// healthy lets go of an instance that is broken.
func (in *instance) healthy() bool {
	if in.broken.Load() {
		in.leave()
		return false
	}
	return true
}

func (in *instance) leave() { in.gate.leave() }

// tell calls a function of the plugin for itself; no request waits for that. a is what a call has brought, for the plugin to read meanwhile. wanted is asked inside of the
// instance whether it still wants to hear of it; nil: it does.
func (in *instance) tell(wanted func() bool, a *answer, e event, args ...uint64) {
	if !in.back() {
		return
	}
	defer in.leave()
	if wanted != nil && !wanted() {
		return
	}
	in.answer = a
	if _, err := in.run(nil, e, args...); err != nil {
		in.p.mistake(err)
	}
	in.answer = nil
}

// tick calls the plugin at intervals; 0 ends that.
func (in *instance) tick(every time.Duration) {
	if in.ticks != nil {
		close(in.ticks)
		in.ticks = nil
	}
	if every <= 0 {
		return
	}
	ours := make(chan struct{})
	in.ticks = ours
	go func() {
		t := time.NewTicker(max(every, time.Millisecond))
		defer t.Stop()
		for !in.broken.Load() {
			select {
			case <-ours:
				return
			case <-t.C:
				in.tell(func() bool { return in.ticks == ours }, nil, onTick, rootID)
			}
		}
	}()
}
