package lua

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// A scriptState is a Lua state that has loaded a script. The lock of the
// embedded [vm.State] guards all fields.
type scriptState struct {
	*vm.State
	lock                  stateLock // the vm.State's Locker
	script                *loadedScript
	onRequest, onResponse vm.Value
	classMetatables       [objectClassCount]*vm.Table // metatables, created on first use
	openThreadCount       int
	closing               bool
}

// newState creates a Lua state and runs the script's top-level code in it.
func (ls *loadedScript) newState(
	memory *memoryBudget, limit time.Duration, observe func(vm.UndeclaredReference),
) (*scriptState, error) {
	s := &scriptState{State: vm.New(memory), script: ls}
	s.Print = func(t *vm.Thread, text string) { s.log(t, slog.LevelInfo, text) }
	resolutions := s.NewTable(0, 2)
	s.SetField(resolutions, "MILLISECOND", vm.Int(0))
	s.SetField(resolutions, "MICROSECOND", vm.Int(timestampResolutionMicrosecond))
	s.SetField(s.Globals(), "EnvoyTimestampResolution", resolutions.Value())

	task := s.startLuaThread(nil)
	yielded, err := task.Resume(limit, func(t *vm.Thread) { t.Push(t.Load("script", ls.source, observe)) })
	if yielded {
		err = errUnexpectedYield
	}
	// As in Envoy, assigning to these globals later has no effect.
	s.onRequest, s.onResponse = s.retainGlobal("envoy_on_request"), s.retainGlobal("envoy_on_response")
	if retained := s.closeLuaThread(task, err); err == nil {
		err = retained
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	s.lock.script = ls
	s.Locker = &s.lock
	s.OnTick = s.lock.onTick
	return s, nil
}

// rewritesChunks reports whether handler evidently replaces streamed body
// chunks: it can call setBytes, and cannot get a buffer from body().
func (s *scriptState) rewritesChunks(handler vm.Value) bool {
	names, _ := s.ReachableNames(handler)
	return names["setBytes"] && !names["body"]
}

// canRespond reports whether handler can call respond, even by a name that it reads from
// a variable or a table.
func (s *scriptState) canRespond(handler vm.Value) bool {
	inCode, inData := s.ReachableNames(handler)
	return inCode["respond"] || inData["respond"]
}

var errUnexpectedYield = errors.New("script performed an unexpected yield")

// retainGlobal returns the global function with the given name and keeps it
// reachable. It returns Lua's nil if there is no such function.
func (s *scriptState) retainGlobal(name string) vm.Value {
	v := s.Globals().Field(name)
	if v.Kind() != vm.KindFunction {
		return vm.Value{}
	}
	s.Append(s.Registry, v)
	return v
}

func (s *scriptState) startLuaThread(in *invocation) *vm.Thread {
	s.openThreadCount++
	return s.NewRootThread(in)
}

// closeLuaThread closes the Lua coroutine that ran one invocation of the
// script. err is the invocation's error, or nil. If the script's global
// variables now exceed their memory limit, closeLuaThread returns an error, and
// the interpreter s accepts no further invocations.
func (s *scriptState) closeLuaThread(task *vm.Thread, err error) (tooLarge error) {
	s.CloseRootThread(task)
	ls := s.script
	if limit := ls.memoryBudget.maxGlobalsBytes(ls.boundStates()); !s.closing && s.GlobalsExceedBytes(limit) {
		tooLarge = fmt.Errorf("%w: its global variables hold more than %d KiB", vm.ErrMemoryLimit, limit>>10)
	}
	// Other limits leave the globals in place. Otherwise a client could reset a
	// script's counters by sending a request that exceeds a limit.
	s.closing = s.closing || tooLarge != nil || errors.Is(err, vm.ErrInternal)
	s.openThreadCount--
	s.freeIfUnused()
	return tooLarge
}

// freeIfUnused releases a state that is closed to new calls and has none left.
func (s *scriptState) freeIfUnused() {
	if s.closing && s.openThreadCount == 0 {
		s.Close()
		for i := range s.script.luaStates {
			s.script.luaStates[i].state.CompareAndSwap(s, nil)
		}
	}
}

// log writes a message of the script to the proxy's log.
func (s *scriptState) log(t *vm.Thread, level slog.Level, text string) {
	log := s.script.filterDeps.Log
	if !log.Enabled(context.Background(), level) {
		return
	}
	t.ChargeScratch(3 * len(text)) // for formatting
	name := canonicalFilterName
	if in := t.HostData().(*invocation); in != nil {
		name = in.luaFilter.Name()
	}
	log.Log(context.Background(), level, "script log: "+text, "filter", name)
}
