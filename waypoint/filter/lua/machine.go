package lua

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	lua "github.com/yuin/gopher-lua"
)

// Limits of one call of a script. Envoy has none: there, a script with an endless loop takes a worker with it. After a limit the request goes on as
// after any other error of the script.
const (
	// maxSteps is how many instructions it may take: a tenth of a second, or so. Waiting for a service takes none.
	maxSteps = 5_000_000
	// maxText is how much text it may make, in bytes, all in all.
	maxText = 32 << 20
	// comparisons is how many a pattern may make for one step: a second's worth in all, which is some fifty passes over the longest body.
	comparisons = 20
)

// A number as the key of a table makes gopher-lua fill an array up to it, of 64 million places at most: one step, with a number of a client's, would take a gigabyte.
// It has the bound for all of the process.
func init() { lua.MaxArrayIndex = 1 << 20 }

// Errors that end a script. What they are in Lua is text, so the machine keeps them.
var (
	errSteps = fmt.Errorf("it has taken more than %d steps", maxSteps)
	errText  = fmt.Errorf("it has made more than %d MiB of text", maxText>>20)
)

// machine is a Lua state that has loaded a script. One call uses it at a time, and the script's globals live as long as it does: as in Envoy, where each worker
// has a state of its own.
type machine struct {
	l    *lua.LState
	code *code

	onRequest, onResponse *lua.LFunction

	call       *call // under way; nil: none
	steps      int
	made       int
	compared   int
	protecting int             // calls of pcall that are under way
	growing    strings.Builder // see concat
	why        error           // what ended the script, if it was no mistake of its own
	broken     bool
	closed     chan struct{}

	// The objects that scripts hold. They are made once, and mean the call under way.
	handle, headers *lua.LUserData
	classes         [classCount]*lua.LTable // each is made when it is first needed
}

func newMachine(c *code) (*machine, error) {
	m := &machine{code: c, closed: make(chan struct{})}
	close(m.closed)
	m.l = lua.NewState(lua.Options{
		SkipOpenLibs: true, CallStackSize: 200, MinimizeStackMemory: true, RegistrySize: 256, RegistryMaxSize: 64 << 10, RegistryGrowStep: 1024,
	})
	m.open()
	m.handle, m.headers = m.object(handleClass, m), m.object(headersClass, &fields{m: m})
	m.l.SetContext(m)
	if err := m.protected(func() error {
		m.l.Push(m.l.NewFunctionFromProto(c.proto))
		return m.l.PCall(0, 0, nil)
	}); err != nil {
		return nil, err
	}
	m.rest()
	m.onRequest, _ = m.l.GetGlobal("envoy_on_request").(*lua.LFunction)
	m.onResponse, _ = m.l.GetGlobal("envoy_on_response").(*lua.LFunction)
	return m, nil
}

// protected runs a part of a script within the limits, and returns its mistake, or what has ended it.
func (m *machine) protected(run func() error) (err error) {
	m.why = nil
	defer func() {
		if died := recover(); died != nil { // a coroutine's mistakes come so
			m.broken = true
			if err, _ = died.(error); err == nil {
				err = fmt.Errorf("%v", died)
			}
		}
		if m.why != nil {
			err = m.why
		} else if mistake, ok := errors.AsType[*lua.ApiError](err); ok && mistake.Object != nil {
			err = errors.New(mistake.Object.String())
		}
	}()
	return run()
}

// stop ends the script from within one of our functions.
func (m *machine) stop(why error) {
	m.why = why
	m.l.RaiseError("%s", why.Error())
}

// spend counts text that a function is about to make, or has made.
func (m *machine) spend(n int) {
	if m.made += n; m.made > maxText || n < 0 {
		m.stop(errText)
	}
}

// compare counts the work of a pattern. One that tries all ways through a long text would take its time, and nothing could end it.
func (m *machine) compare(n int) {
	if m.compared += n; m.compared > comparisons*maxSteps {
		m.stop(errSteps)
	}
}

// The machine is the context of its state, which asks it before each instruction whether that has ended: so it counts them.

// Done is closed when the steps are used up.
func (m *machine) Done() <-chan struct{} {
	m.steps++
	if m.steps <= maxSteps && m.why == nil {
		return nil
	}
	if m.why == nil {
		m.why = errSteps
	}
	return m.closed
}

// Err says why.
func (m *machine) Err() error { return m.why }

// Deadline is none.
func (m *machine) Deadline() (time.Time, bool) { return time.Time{}, false }

// Value is nil.
func (m *machine) Value(any) any { return nil }

var _ context.Context = (*machine)(nil)

// take returns a machine that nobody uses.
func (c *code) take() (*machine, error) {
	if m, ok := c.idle.Get().(*machine); ok {
		return m, nil
	}
	return newMachine(c)
}

// leave gives a machine back, with its globals. One that has met a limit may hold much, and is left to the collector.
func (m *machine) leave() {
	m.rest()
	if !m.broken && (m.why == nil || errors.Is(m.why, errEnded)) {
		m.code.idle.Put(m)
	}
}

// rest forgets the last call.
func (m *machine) rest() {
	m.call, m.steps, m.made, m.compared, m.protecting, m.growing = nil, 0, 0, 0, 0, strings.Builder{}
}
