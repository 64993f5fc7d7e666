package wasm

import (
	"cmp"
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

// A pluginCallback identifies a function that a plugin exports for the host to
// call.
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

// httpCallbacks lists the callbacks for the headers, body and trailers of a
// message, indexed by direction.
var httpCallbacks = [...]struct{ head, body, trailers pluginCallback }{
	directionRequest:  {onRequestHeaders, onRequestBody, onRequestTrailers},
	directionResponse: {onResponseHeaders, onResponseBody, onResponseTrailers},
}

// callbackNames holds the name under which a plugin exports each callback.
var callbackNames = [numCallbacks]string{
	"proxy_on_context_create", "proxy_on_vm_start", "proxy_on_configure",
	"proxy_on_request_headers", "proxy_on_request_body", "proxy_on_request_trailers",
	"proxy_on_response_headers", "proxy_on_response_body", "proxy_on_response_trailers",
	"proxy_on_done", "proxy_on_log", "proxy_on_delete", "proxy_on_tick", "proxy_on_queue_ready",
	"proxy_on_http_call_response",
	"proxy_on_grpc_receive_initial_metadata", "proxy_on_grpc_receive", "proxy_on_grpc_receive_trailing_metadata",
	"proxy_on_grpc_close",
}

// rootContextID is the ID of the plugin's root context. Each request has a
// separate context with a higher ID.
const rootContextID = 1

// pluginRandomReader supplies a plugin's random bytes. wazero's default source
// is deterministic, so it would produce the same bytes in every instance of
// every pod.
type pluginRandomReader struct{ instance *moduleInstance }

func (r pluginRandomReader) Read(p []byte) (int, error) {
	r.instance.chargeHostCopyBytes(len(p))
	return rand.Read(p)
}

// busyInstanceWaitTimeout is how long a new request waits for a Wasm instance
// that is busy with one long-running callback. After that time, the request
// tries another instance of the plugin.
const busyInstanceWaitTimeout = 10 * time.Millisecond

// A moduleInstance is a running copy of a plugin's module, with its own linear
// memory. Only the goroutine that holds mu may call into it. The instance is
// also the [context.Context] of those calls, which is how host functions find
// it.
type moduleInstance struct {
	context.Context
	plugin          *configuredPlugin
	wazeroModule    api.Module
	memory          api.Memory
	linearMemory    *linearMemory
	cpuBudgetGlobal api.MutableGlobal
	stackSizeGlobal api.MutableGlobal
	allocFunc       api.Function
	// Each entry of callbacks is nil until its first call, because it uses 12
	// KB.
	callbacks [numCallbacks]api.Function

	mu *instanceLock
	// terminated is set when the instance has been terminated, for example
	// because a call failed midway and may have corrupted its memory. The
	// failure policy applies to its requests.
	terminated atomic.Bool
	// exceededResourceLimit is set before broken if one of the proxy's limits
	// was the cause.
	exceededResourceLimit atomic.Bool
	// startupMemoryBytes is the memory that the instance needed to start.
	startupMemoryBytes int64

	// The following fields are guarded by mu.
	callbackArgsBuf  [8]uint64
	allocFuncArgsBuf [1]uint64 // argument and result of alloc
	copyQuota        int       // see maxCallbackCopyBytes
	isStartingUp     bool      // the start-up limits apply
	// shutdownDone is closed by proxy_done. It is nil unless the host is
	// waiting for that call.
	shutdownDone       chan struct{}
	lastContextID      uint32
	streamContextsByID map[uint32]*streamContext
	// currentStream is the request that host functions act on, or nil for the
	// root context. It is the request of the running callback, unless the
	// plugin has selected another context.
	currentStream *streamContext
	grpcCalls     map[uint64]*grpcCallState // gRPC calls in flight, by token
	calloutResult *calloutResult            // the result being delivered, or nil
	expressions   expressionTable
	// currentConfigBuffer is the configuration that the plugin may read now.
	// configBufferType is its buffer type: bufferVMConfig or
	// bufferPluginConfig.
	currentConfigBuffer []byte
	configBufferType    uint64
	// stopTicker is closed when the plugin changes its tick period. It is nil
	// if the plugin has no timer.
	stopTicker chan struct{}
	// output holds what the running callback has printed; see output.go.
	output      []heldOutput
	outputBytes int
}

type moduleInstanceContextKey struct{}

// Value implements [context.Context]. It returns the instance for the key
// moduleInstanceContextKey{}.
func (in *moduleInstance) Value(key any) any {
	if key == (moduleInstanceContextKey{}) {
		return in
	}
	return nil
}

// newInstance instantiates the plugin's module, and starts and configures the
// instance.
func newInstance(p *configuredPlugin) (*moduleInstance, error) {
	in := &moduleInstance{
		Context:            context.Background(),
		plugin:             p,
		mu:                 newAlreadyAcquiredLock(),
		lastContextID:      rootContextID,
		streamContextsByID: map[uint32]*streamContext{},
		grpcCalls:          map[uint64]*grpcCallState{},
	}
	err := in.instantiateModule()
	if err != nil {
		in.terminate()
	}
	// Unlock even after an error, because the instance's timer and calls may
	// already be waiting for the lock.
	in.unlock()
	return in, err
}

func (in *moduleInstance) instantiateModule() error {
	var err error
	if in.linearMemory, err = newLinearMemory(in.plugin.host.memory, in.plugin.module.size); err != nil {
		return err
	}
	in.isStartingUp = true
	in.copyQuota = maxStartupCopyBytes
	mod, err := in.plugin.module.runtime.InstantiateModule(experimental.WithMemoryAllocator(in, in.linearMemory),
		in.plugin.module.compiledModule, in.plugin.newWazeroModuleConfig(in).WithRandSource(pluginRandomReader{in}))
	if err != nil {
		return in.describeError(err)
	}
	in.wazeroModule = mod
	in.memory = mod.Memory()
	in.cpuBudgetGlobal, _ = mod.ExportedGlobal(meter.CPUBudgetGlobalName).(api.MutableGlobal)
	in.stackSizeGlobal, _ = mod.ExportedGlobal(meter.StackSizeGlobalName).(api.MutableGlobal)
	for _, name := range []string{"proxy_on_memory_allocate", "malloc"} {
		if in.allocFunc == nil {
			in.allocFunc = mod.ExportedFunction(name)
		}
	}
	if in.cpuBudgetGlobal == nil || in.memory == nil || in.allocFunc == nil {
		return errors.New("not a Proxy-Wasm module: it does not export proxy_on_memory_allocate")
	}
	err = in.initialize()
	in.callbacks[onVMStart] = nil
	in.callbacks[onConfigure] = nil // They are not called again.
	in.isStartingUp = false
	in.startupMemoryBytes = in.linearMemory.reservedBytes
	return err
}

// terminate marks the instance as broken, frees its memory, and wakes the
// requests that are waiting for it. The caller must hold in.mu.
func (in *moduleInstance) terminate() {
	in.terminated.Store(true)
	for _, s := range in.streamContextsByID {
		s.wakeUp()
	}
	for _, cs := range in.grpcCalls {
		cs.cancel()
	}
	in.setOnTickTimerPeriod(0)
	if in.wazeroModule != nil {
		// The cause of the termination is already known.
		_ = in.wazeroModule.Close(in)
	}
	if in.linearMemory != nil {
		in.linearMemory.release()
	}
	// Long-lived requests may still point to the instance.
	clear(in.streamContextsByID)
	clear(in.callbacks[:])
	in.expressions = expressionTable{}
	in.wazeroModule = nil
	in.memory = nil
	in.allocFunc = nil
	in.cpuBudgetGlobal = nil
	in.stackSizeGlobal = nil
}

// terminatedError returns the error for a request whose instance has
// terminated.
func (in *moduleInstance) terminatedError() error {
	if in.exceededResourceLimit.Load() {
		return limitError("the plugin instance exceeded a limit and lost the request's state")
	}
	return errInstanceTerminated
}

// shutdownTimeout is the longest time by which a plugin can delay its shutdown.
const shutdownTimeout = 30 * time.Second

// shutDown terminates an instance of a plugin that is no longer configured. If
// proxy_on_done returns false, the plugin's timer and calls keep running until
// it calls proxy_done, for example after it has flushed its telemetry.
func (in *moduleInstance) shutDown() {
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
	if !in.terminated.Load() {
		_, err = in.invoke(nil, onDelete, rootContextID)
	}
	if err != nil {
		in.plugin.reportError(err)
	}
	in.terminate()
}

// handleProxyDone implements proxy_done. As in Envoy, only the root context can
// delay its own shutdown.
func handleProxyDone(in *moduleInstance, _ []uint64) abiStatus {
	if in.shutdownDone == nil || in.currentStream != nil {
		return statusNotFound
	}
	close(in.shutdownDone)
	in.shutdownDone = nil
	return statusOK
}

// initialize runs the module's entry points, creates the root context, and
// calls proxy_on_vm_start and proxy_on_configure. It returns an error if the
// plugin traps or rejects its configuration.
func (in *moduleInstance) initialize() error {
	entryPoints := []string{"_start"}
	if in.wazeroModule.ExportedFunction("_initialize") != nil {
		entryPoints = []string{"_initialize", "main"}
	}
	for _, name := range entryPoints {
		if f := in.wazeroModule.ExportedFunction(name); f != nil {
			in.setCallLimits(meter.StartupSlices, maxStartupCopyBytes)
			args := make([]uint64, len(f.Definition().ParamTypes())) // argc and argv are 0.
			if _, err := f.Call(in, args...); err != nil {
				return in.describeError(err)
			}
		}
	}
	if _, err := in.invoke(nil, onContextCreate, rootContextID, 0); err != nil {
		return err
	}
	in.currentConfigBuffer = in.plugin.vmConfig
	in.configBufferType = bufferVMConfig
	ok, err := in.invoke(nil, onVMStart, rootContextID, uint64(len(in.currentConfigBuffer)))
	if err == nil && (ok != 0 || !in.plugin.module.hasCallback[onVMStart]) {
		in.currentConfigBuffer = in.plugin.config
		in.configBufferType = bufferPluginConfig
		ok, err = in.invoke(nil, onConfigure, rootContextID, uint64(len(in.currentConfigBuffer)))
	}
	in.currentConfigBuffer = nil
	in.configBufferType = 0
	if err == nil && ok == 0 && in.plugin.module.hasCallback[onConfigure] {
		return errors.New("plugin rejected its configuration")
	}
	return err
}

// invoke calls the plugin's callback e for the request s, or for the root
// context if s is nil. It returns 0 if the plugin does not export the callback.
// An error terminates the instance. The caller must hold in.mu.
func (in *moduleInstance) invoke(s *streamContext, e pluginCallback, args ...uint64) (uint32, error) {
	f := in.callbacks[e]
	if f == nil {
		if in.terminated.Load() {
			return 0, in.terminatedError()
		}
		if !in.plugin.module.hasCallback[e] {
			return 0, nil
		}
		f = in.wazeroModule.ExportedFunction(callbackNames[e])
		in.callbacks[e] = f
	}
	switch {
	case in.isStartingUp:
		in.setCallLimits(meter.StartupSlices, maxStartupCopyBytes)
	case s != nil:
		in.setCallLimits(maxCallbackSlices+
			min(s.visibleBody/bodyBytesPerSlice, maxBodySlices),
			maxCallbackCopyBytes+4*s.visibleBody)
	default:
		in.setCallLimits(maxCallbackSlices, maxCallbackCopyBytes)
	}
	in.currentStream = s
	copy(in.callbackArgsBuf[:], args)
	err := f.CallWithStack(in, in.callbackArgsBuf[:])
	in.currentStream = cmp.Or(in.currentStream, s) // the plugin can switch to the root context
	if len(in.output) > 0 {
		in.flushOutput(err != nil)
	}
	if err != nil {
		err = in.describeError(err)
	}
	in.currentStream = nil
	if err != nil {
		in.exceededResourceLimit.Store(isLimitError(err))
		in.terminate()
		return 0, err
	}
	return uint32(in.callbackArgsBuf[0]), nil // the upper half is undefined
}

// describeError converts the error of a call into the plugin to a single line
// that names its cause.
func (in *moduleInstance) describeError(err error) error {
	if limit, ok := errors.AsType[limitError](err); ok {
		return limit
	}
	if memErr, ok := errors.AsType[*memoryError](err); ok {
		return memErr
	}
	text, _, _ := strings.Cut(err.Error(), "\n")
	text = in.redact(text)
	if in.cpuBudgetGlobal == nil {
		return errors.New(text)
	}
	left := int32(in.cpuBudgetGlobal.Get())
	switch { // the global is an i32
	case left == meter.TrapStackExceeded:
		return limitError("plugin exceeded its call stack limit, possibly in an infinite recursion")
	case left == meter.TrapTableExceeded:
		return limitError("plugin exceeded its table size limit")
	case left <= 0:
		return limitError(fmt.Sprintf("plugin exceeded its execution limit, possibly in an infinite loop (%s)", text))
	}
	return errors.New(text)
}

// lockUnlessBusy locks the Wasm instance and returns true. It returns false,
// without the lock, if the instance has been terminated or a single call into
// the plugin holds the lock for longer than busyInstanceWaitTimeout.
func (in *moduleInstance) lockUnlessBusy() bool {
	return in.mu.lockWithin(busyInstanceWaitTimeout) && in.checkAliveOrUnlock()
}

// lockIfHealthy locks the Wasm instance and returns true, or returns false
// without the lock if the instance has been terminated. It waits without a
// timeout, for callers that cannot use another instance. The wait is finite
// because every call into the plugin has an execution limit.
func (in *moduleInstance) lockIfHealthy() bool {
	in.mu.lock()
	return in.checkAliveOrUnlock()
}

// checkAliveOrUnlock must be called with the Wasm instance locked. If the
// instance is still usable, it returns true and keeps the lock. If the instance
// has been terminated, it releases the lock and returns false.
func (in *moduleInstance) checkAliveOrUnlock() bool {
	if in.terminated.Load() {
		in.unlock()
		return false
	}
	return true
}

func (in *moduleInstance) unlock() { in.mu.unlock() }

// invokeRootCallback calls the Wasm plugin's callback e on the proxy-wasm root
// context, which is not tied to a request. It locks the instance for the
// duration of the call.
//
// If a is non-nil, it is the response to an outgoing HTTP or gRPC call, which
// the plugin can read during the callback. If shouldDeliver is non-nil, it runs
// first with the lock held, and returns false to skip the callback.
func (in *moduleInstance) invokeRootCallback(
	shouldDeliver func() bool, a *calloutResult, e pluginCallback, args ...uint64,
) {
	if !in.lockIfHealthy() {
		return
	}
	defer in.unlock()
	if shouldDeliver != nil && !shouldDeliver() {
		return
	}
	in.calloutResult = a
	if _, err := in.invoke(nil, e, args...); err != nil {
		in.plugin.reportError(err)
	}
	in.calloutResult = nil
}

// setOnTickTimerPeriod replaces the plugin's timer with one that calls
// proxy_on_tick once per period. A period of 0 stops the timer.
func (in *moduleInstance) setOnTickTimerPeriod(period time.Duration) {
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
		for !in.terminated.Load() {
			select {
			case <-stop:
				return
			case <-t.C:
				in.invokeRootCallback(func() bool { return in.stopTicker == stop }, nil, onTick, rootContextID)
			}
		}
	}()
}
