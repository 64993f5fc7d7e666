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
type pluginCallback uint8

const (
	onContextCreate pluginCallback = iota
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
	numCallbacks
)

// eventsOf are those of the parts of a request, and of its answer.
var messageCallbacks = [...]struct{ head, body, trailers pluginCallback }{
	dirRequest:  {onRequestHeaders, onRequestBody, onRequestTrailers},
	dirResponse: {onResponseHeaders, onResponseBody, onResponseTrailers},
}

// eventNames are theirs in the ABI.
var callbackNames = [numCallbacks]string{
	"proxy_on_context_create", "proxy_on_vm_start", "proxy_on_configure",
	"proxy_on_request_headers", "proxy_on_request_body", "proxy_on_request_trailers",
	"proxy_on_response_headers", "proxy_on_response_body", "proxy_on_response_trailers",
	"proxy_on_done", "proxy_on_log", "proxy_on_delete", "proxy_on_tick", "proxy_on_queue_ready",
	"proxy_on_http_call_response",
	"proxy_on_grpc_receive_initial_metadata", "proxy_on_grpc_receive", "proxy_on_grpc_receive_trailing_metadata",
	"proxy_on_grpc_close",
}

// rootID is the context of the plugin itself, beside those of its requests.
const rootContextID = 1

// random is where a plugin gets its random bytes from. The runtime's own are the same in every instance, of every pod.
type randomSource struct{ in *instance }

func (r randomSource) Read(p []byte) (int, error) {
	r.in.chargeWork(len(p))
	return rand.Read(p)
}

// patience is how long a call waits for another one in the same instance before it goes to another.
const busyInstanceTimeout = 10 * time.Millisecond

// instance is a running copy of a plugin's module, with a memory of its own. Who has entered it may call it, one at a time; it is the context of these calls, by which
// the host's functions know it.
type instance struct {
	context.Context
	plugin       *plugin
	mod          api.Module
	memory       api.Memory
	linear       *linearMemory
	slicesGlobal api.MutableGlobal
	stackGlobal  api.MutableGlobal
	alloc        api.Function
	callbacks    [numCallbacks]api.Function // nil: it has not been called so far. Each takes 12 KB

	mu *instanceLock
	// broken: a call has failed in the middle, so its memory may be in disorder. Requests that it has go on as their failure policy says.
	broken atomic.Bool
	// overLimit is set before broken if one of the proxy's limits was the cause.
	overLimit atomic.Bool
	// footprint is the memory that the instance needed to start.
	footprint int64

	// What follows belongs to who is inside.
	stack         [8]uint64
	allocStack    [1]uint64     // of what is to be allocated, and where it is
	workLeft      int           // for the current call; see maxWork
	starting      bool          // the start-up limits apply
	shutdownDone  chan struct{} // closed by proxy_done; nil unless the host waits for that
	lastContextID uint32
	streams       map[uint32]*streamContext
	currentStream *streamContext            // that the plugin means: that of the event under way, unless it has chosen another; nil: itself
	grpcCalls     map[uint64]*grpcCallState // gRPC calls that are under way, by their numbers
	callResult    *callResult               // to a call of the plugin's, which it is told of
	config        []byte                    // that it may read now, with which of the two
	configBuffer  uint64
	stopTicker    chan struct{} // closed when the plugin sets its timer anew; nil: it has none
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
	in := &instance{
		Context: context.Background(), plugin: p, mu: newHeldLock(), lastContextID: rootContextID,
		streams: map[uint32]*streamContext{}, grpcCalls: map[uint64]*grpcCallState{},
	}
	err := in.load()
	if err != nil {
		in.terminate()
	}
	in.unlock() // in any case: its timer and its calls may have begun, and wait to get in
	return in, err
}

func (in *instance) load() error {
	var err error
	if in.linear, err = newLinearMemory(in.plugin.host.memory, in.plugin.module.size); err != nil {
		return err
	}
	in.starting, in.workLeft = true, startupHostWork
	mod, err := in.plugin.module.runtime.InstantiateModule(experimental.WithMemoryAllocator(in, in.linear),
		in.plugin.module.code, in.plugin.moduleConfig().WithRandSource(randomSource{in}))
	if err != nil {
		return in.describeError(err)
	}
	in.mod, in.memory = mod, mod.Memory()
	in.slicesGlobal, _ = mod.ExportedGlobal(meter.SlicesGlobal).(api.MutableGlobal)
	in.stackGlobal, _ = mod.ExportedGlobal(meter.StackGlobal).(api.MutableGlobal)
	for _, name := range []string{"proxy_on_memory_allocate", "malloc"} {
		if in.alloc == nil {
			in.alloc = mod.ExportedFunction(name)
		}
	}
	if in.slicesGlobal == nil || in.memory == nil || in.alloc == nil {
		return errors.New("not a Proxy-Wasm module: it does not export proxy_on_memory_allocate")
	}
	err = in.initialize()
	in.callbacks[onVMStart], in.callbacks[onConfigure] = nil, nil // They are not called again.
	in.starting, in.footprint = false, in.linear.reserved
	return err
}

// spoil terminates the instance, frees its memory, and wakes the requests that
// wait for it. The caller must be inside the instance.
func (in *instance) terminate() {
	in.broken.Store(true)
	for _, s := range in.streams {
		s.wakeUp()
	}
	for _, d := range in.grpcCalls {
		d.cancel()
	}
	in.setTickPeriod(0)
	if in.mod != nil {
		_ = in.mod.Close(in) // The cause of the termination is already known.
	}
	if in.linear != nil {
		in.linear.release()
	}
	// Long-lived requests may still point to the instance.
	clear(in.streams)
	clear(in.callbacks[:])
	in.mod, in.memory, in.alloc, in.slicesGlobal, in.stackGlobal = nil, nil, nil, nil, nil
}

// lost returns the error for a request whose instance has terminated.
func (in *instance) terminatedError() error {
	if in.overLimit.Load() {
		return limitError("the plugin instance exceeded a limit and lost the request's state")
	}
	return errInstanceTerminated
}

// shutdownTimeout is how long a plugin can delay its shutdown.
const shutdownTimeout = 30 * time.Second

// shutDown terminates an instance of a plugin that is no longer configured. If
// proxy_on_done returns false, the plugin's timer and calls keep running until it
// calls proxy_done, for example after it has flushed its telemetry.
func (in *instance) shutDown() {
	if !in.lockIfHealthy() {
		return
	}
	done := make(chan struct{})
	in.shutdownDone = done
	finished, err := in.invoke(nil, onDone, rootContextID)
	if err == nil && finished == 0 && in.plugin.module.hasCallback[onDone] {
		in.unlock()
		select {
		case <-done:
		case <-time.After(shutdownTimeout):
		}
		in.mu.lock()
	}
	defer in.unlock()
	if !in.broken.Load() {
		_, err = in.invoke(nil, onDelete, rootContextID)
	}
	if err != nil {
		in.plugin.reportError(err)
	}
	in.terminate()
}

// pluginDone implements proxy_done. As in Envoy, only the root context can delay
// its end.
func pluginDone(in *instance, _ []uint64) abiStatus {
	if in.shutdownDone == nil || in.currentStream != nil {
		return statusNotFound
	}
	close(in.shutdownDone)
	in.shutdownDone = nil
	return statusOK
}

// begin runs what comes before the first request.
func (in *instance) initialize() error {
	entryPoints := []string{"_start"}
	if in.mod.ExportedFunction("_initialize") != nil {
		entryPoints = []string{"_initialize", "main"}
	}
	for _, name := range entryPoints {
		if f := in.mod.ExportedFunction(name); f != nil {
			in.setCallLimits(meter.StartupSlices, startupHostWork)
			args := make([]uint64, len(f.Definition().ParamTypes())) // argc and argv are 0.
			if _, err := f.Call(in, args...); err != nil {
				return in.describeError(err)
			}
		}
	}
	if _, err := in.invoke(nil, onContextCreate, rootContextID, 0); err != nil {
		return err
	}
	in.config, in.configBuffer = in.plugin.vmConfig, bufferVMConfig
	ok, err := in.invoke(nil, onVMStart, rootContextID, uint64(len(in.config)))
	if err == nil && (ok != 0 || !in.plugin.module.hasCallback[onVMStart]) {
		in.config, in.configBuffer = in.plugin.config, bufferPluginConfig
		ok, err = in.invoke(nil, onConfigure, rootContextID, uint64(len(in.config)))
	}
	in.config, in.configBuffer = nil, 0
	if err == nil && ok == 0 && in.plugin.module.hasCallback[onConfigure] {
		return errors.New("plugin rejected its configuration")
	}
	return err
}

// run calls a function of the plugin for a request, nil: for the plugin itself. Without such a function it returns 0. An error breaks the instance.
func (in *instance) invoke(s *streamContext, e pluginCallback, args ...uint64) (uint32, error) {
	f := in.callbacks[e]
	if f == nil {
		if in.broken.Load() {
			return 0, in.terminatedError()
		}
		if !in.plugin.module.hasCallback[e] {
			return 0, nil
		}
		f = in.mod.ExportedFunction(callbackNames[e])
		in.callbacks[e] = f
	}
	switch {
	case in.starting:
		in.setCallLimits(meter.StartupSlices, startupHostWork)
	case s != nil:
		in.setCallLimits(maxSlices+min(s.bodyBytes/bytesPerSlice, maxBodySlices), maxHostWork+4*s.bodyBytes)
	default:
		in.setCallLimits(maxSlices, maxHostWork)
	}
	in.currentStream = s
	copy(in.stack[:], args)
	err := f.CallWithStack(in, in.stack[:])
	in.currentStream = nil
	if err != nil {
		err = in.describeError(err)
		in.overLimit.Store(isLimitError(err))
		in.terminate()
		return 0, err
	}
	return uint32(in.stack[0]), nil //nolint:gosec // the upper half means nothing
}

// explain turns the error of a call into a single line that names its cause.
func (in *instance) describeError(err error) error {
	if limit, ok := errors.AsType[limitError](err); ok {
		return limit
	}
	if memErr, ok := errors.AsType[*memoryError](err); ok {
		return memErr
	}
	text, _, _ := strings.Cut(err.Error(), "\n")
	if in.slicesGlobal == nil {
		return errors.New(text)
	}
	switch left := int32(in.slicesGlobal.Get()); { //nolint:gosec // It is an i32.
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
func (in *instance) lockUnlessBusy() bool {
	return in.mu.lockWithin(busyInstanceTimeout) && in.unlockIfBroken()
}

// back is enter for a request that this instance knows: no other one will do. It waits for as long as others are inside; each of their calls ends by itself.
func (in *instance) lockIfHealthy() bool {
	in.mu.lock()
	return in.unlockIfBroken()
}

// healthy lets go of an instance that is broken.
func (in *instance) unlockIfBroken() bool {
	if in.broken.Load() {
		in.unlock()
		return false
	}
	return true
}

func (in *instance) unlock() { in.mu.unlock() }

// tell calls a function of the plugin for itself; no request waits for that. a is what a call has brought, for the plugin to read meanwhile. wanted is asked inside of the
// instance whether it still wants to hear of it; nil: it does.
func (in *instance) invokeRoot(shouldDeliver func() bool, a *callResult, e pluginCallback, args ...uint64) {
	if !in.lockIfHealthy() {
		return
	}
	defer in.unlock()
	if shouldDeliver != nil && !shouldDeliver() {
		return
	}
	in.callResult = a
	if _, err := in.invoke(nil, e, args...); err != nil {
		in.plugin.reportError(err)
	}
	in.callResult = nil
}

// tick calls the plugin at intervals; 0 ends that.
func (in *instance) setTickPeriod(period time.Duration) {
	if in.stopTicker != nil {
		close(in.stopTicker)
		in.stopTicker = nil
	}
	if period <= 0 {
		return
	}
	stop := make(chan struct{})
	in.stopTicker = stop
	go func() {
		t := time.NewTicker(max(period, time.Millisecond))
		defer t.Stop()
		for !in.broken.Load() {
			select {
			case <-stop:
				return
			case <-t.C:
				in.invokeRoot(func() bool { return in.stopTicker == stop }, nil, onTick, rootContextID)
			}
		}
	}()
}
