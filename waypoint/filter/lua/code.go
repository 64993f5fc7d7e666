package lua

import (
	"fmt"
	"strings"
	"sync"

	"github.com/yuin/gopher-lua/parse"

	lua "github.com/yuin/gopher-lua"
)

// code is a compiled script, with the machines that have loaded it. All places that have the same text share it.
type code struct {
	proto *lua.FunctionProto
	// request and response tell which functions the script has. A script may make them in ways that its text does not show, so they are looked up once.
	request, response bool
	// streams: the script looks at a body while it passes, or waits for trailers. It then runs as a coroutine.
	streams bool
	// keepsLength: nothing in the script changes a body.
	keepsLength bool
	notes       []string
	idle        sync.Pool // of *machine
}

// maxCode is the longest script, in bytes. istiod's API takes 64 KiB.
const maxCode = 1 << 20

func compile(text string) (*code, error) {
	proto, notes, err := translate("script", text)
	if err != nil {
		return nil, err
	}
	out := &code{proto: proto, notes: notes, streams: strings.Contains(text, "bodyChunks") || strings.Contains(text, "trailers"), keepsLength: !strings.Contains(text, "setBytes")}
	m, err := newMachine(out)
	if err != nil {
		return nil, fmt.Errorf("script: %w", err)
	}
	out.request, out.response = m.onRequest != nil, m.onResponse != nil
	out.idle.Put(m)
	return out, nil
}

// translate makes code for the machine of a script's text. name is for messages. notes are what it uses and is not here.
func translate(name, text string) (_ *lua.FunctionProto, notes []string, err error) {
	if len(text) > maxCode {
		return nil, nil, fmt.Errorf("a script of %d KiB: at most %d are taken", len(text)>>10, maxCode>>10)
	}
	chunk, err := parse.Parse(strings.NewReader(plainEscapes(strings.TrimPrefix(text, "\ufeff"))), name)
	if err != nil {
		return nil, nil, fmt.Errorf("script: %s", strings.Join(strings.Fields(err.Error()), " "))
	}
	w := walker{}
	w.stmts(chunk)
	proto, err := lua.Compile(chunk, name)
	return proto, w.notes, err
}
