package meter

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// buildModule returns a module with a memory and one function, f(i32) i32,
// whose body is code. The function has two locals in addition to its parameter.
func buildModule(code ...byte) []byte {
	section := func(id byte, body ...byte) []byte {
		return slices.Concat([]byte{id}, binary.AppendUvarint(nil, uint64(len(body))), body)
	}
	body := slices.Concat([]byte{1, 2, typeI32}, code, []byte{opEnd})
	return slices.Concat(
		[]byte("\x00asm\x01\x00\x00\x00"), section(sectionType, 1, 0x60, 1, typeI32, 1, typeI32),
		section(sectionFunction, 1, 0), section(sectionMemory, 1, 0, 1),
		section(sectionExport, 1, 1, 'f', 0, 0),
		section(sectionCode, slices.Concat([]byte{1}, binary.AppendUvarint(nil, uint64(len(body))), body)...),
		section(sectionCustom, 4, 'n', 'a', 'm', 'e'),
	)
}

// runModule instantiates the given Wasm module and calls its function f with
// the argument x. The last argument is the CPU budget, in time slices.
func runModule(t testing.TB, wasm []byte, x, slices uint64) (uint64, error) {
	t.Helper()
	ctx := context.Background()
	r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfigCompiler().WithMemoryLimitPages(16))
	defer func() { _ = r.Close(ctx) }()
	m, err := r.Instantiate(ctx, wasm)
	testutil.NoError(t, err)
	if g, ok := m.ExportedGlobal(CPUBudgetGlobalName).(api.MutableGlobal); ok {
		g.Set(slices)
	}
	out, err := m.ExportedFunction("f").Call(ctx, x)
	if err != nil {
		return 0, err
	}
	return out[0], nil
}

func mustInstrument(t testing.TB, wasm []byte) []byte {
	t.Helper()
	out, err := Instrument(wasm)
	testutil.NoError(t, err)
	return out
}

// TestInstrumentedCodeStopsAtLimit verifies that an instrumented module
// computes the same result as the original. It also verifies that the module
// traps when a loop, recursion or bulk memory instructions exhaust its CPU
// budget.
func TestInstrumentedCodeStopsAtLimit(t *testing.T) {
	sum := buildModule(opLoop, blockTypeEmpty, // b += a; a -= 1; while a > 0
		0x20, 1, 0x20, 0, 0x6a, 0x21, 1, 0x20, 0, 0x41, 1, 0x6b, 0x22, 0, 0x0d, 0, opEnd, 0x20, 1)
	for _, x := range []uint64{1, 10, 1000} {
		if got, err := runModule(t, mustInstrument(t, sum), x, 1); err != nil || got != x*(x+1)/2 {
			t.Errorf("runModule(sum, %d) = %d, %v, want %v", x, got, err, x*(x+1)/2)
		}
	}
	_, err := runModule(t, mustInstrument(t, sum), 3*OperationsPerCPUTimeSlice, 3)
	if err == nil || !strings.Contains(err.Error(), "unreachable") {
		t.Errorf(`runModule() over the limit = %v, want an "unreachable" trap`, err)
	}
	if _, err := runModule(t, mustInstrument(t, sum), 3*OperationsPerCPUTimeSlice, 5); err != nil {
		t.Errorf("runModule() within the limit failed: %v", err)
	}
	for name, code := range map[string][]byte{
		"an endless loop": {opLoop, blockTypeEmpty, 0x0c, 0, opEnd, opUnreachable},
		// Twice, so that fuel runs out first.
		"a function calls itself": {0x20, 0, 0x10, 0, opDrop, 0x20, 0, 0x10, 0},
		// An infinite loop of memory.fill of 64 KiB. Each fill costs as much as
		// a thousand rounds.
		"memory is filled": {
			opLoop, blockTypeEmpty, 0x41, 0, 0x41, 0, 0x41, 0x80, 0x80, 0x04, 0xfc, 11, 0, 0x0c, 0,
			opEnd, opUnreachable,
		},
	} {
		if name == "a function calls itself" { // limit the recursion depth
			code = slices.Concat([]byte{
				0x20, 0, opIf, blockTypeEmpty, 0x20, 0, 0x41, 1, 0x6b, 0x10, 0, opDrop, 0x20, 0, 0x41, 1, 0x6b, 0x10, 0,
				opDrop, opEnd, 0x20, 0,
			})
		}
		_, err := runModule(t, mustInstrument(t, buildModule(code...)), 30, 10)
		if err == nil || !strings.Contains(err.Error(), "unreachable") {
			t.Errorf(`%s: runModule() error = %v, want an "unreachable" trap`, name, err)
		}
	}
}

// TestUnsupportedModulesAreRejected verifies that invalid modules and
// unsupported instructions are rejected with a reason.
func TestUnsupportedModulesAreRejected(t *testing.T) {
	for want, wasm := range map[string][]byte{
		"not a WebAssembly":            []byte("<html>not found"),
		"a component":                  []byte("\x00asm\x0d\x00\x01\x00"),
		"no code":                      []byte("\x00asm\x01\x00\x00\x00"),
		"unexpected end of module":     buildModule(0x20, 0)[:40],
		"instruction 0xfe":             buildModule(0xfe, 0, 0, 0, 0x20, 0),
		"unsupported instruction 0x12": buildModule(0x12, 0, 0x20, 0),
	} {
		if _, err := Instrument(wasm); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Instrument() error = %v, want it to contain %q", err, want)
		}
	}
}

// A codeGenerator generates random valid Wasm code. Each generated expression
// leaves one number on the stack.
type codeGenerator struct {
	*rand.Rand
	depth int
}

func (g *codeGenerator) randomExpr() []byte {
	if g.depth++; g.depth > 200 {
		return []byte{0x41, byte(g.IntN(64))}
	}
	switch g.IntN(9) {
	case 0:
		return []byte{0x41, byte(g.IntN(64))}
	case 1:
		return []byte{0x20, byte(g.IntN(2))}
	case 2:
		return slices.Concat(g.randomExpr(), g.randomExpr(),
			[]byte{[]byte{0x6a, 0x6b, 0x6c, 0x71, 0x72, 0x73}[g.IntN(6)]})
	case 3:
		return slices.Concat(g.randomExpr(), []byte{opIf, typeI32}, g.randomExpr(), []byte{0x05},
			g.randomExpr(), []byte{opEnd})
	case 4: // loads a byte from memory
		return slices.Concat(g.randomExpr(), []byte{0x41, 63, 0x71, 0x2d, 0, 0})
	case 5: // fills memory
		return slices.Concat([]byte{0x41, 0}, g.randomExpr(), g.randomExpr(),
			[]byte{0x41, 63, 0x71, 0xfc, 11, 0}, g.randomExpr())
	case 6: // a short loop with a private counter
		return slices.Concat([]byte{0x41, byte(g.IntN(5) + 1), 0x21, 2, opLoop, blockTypeEmpty},
			g.randomExprWithoutLoops(),
			[]byte{0x21, 1, 0x20, 2, 0x41, 1, 0x6b, 0x22, 2, 0x0d, 0, opEnd}, g.randomExpr())
	case 7:
		return slices.Concat([]byte{0x02, typeI32}, g.randomExpr(), []byte{0x0c, 0, opEnd})
	default:
		return slices.Concat(g.randomExpr(), []byte{0x22, 1})
	}
}

// randomExprWithoutLoops returns an expression that contains no loops.
func (g *codeGenerator) randomExprWithoutLoops() []byte {
	return []byte{0x20, 0, 0x20, 1, 0x6a, 0x41, byte(g.IntN(64)), 0x73}
}

// TestInstrumentationPreservesResults verifies that random modules compute the
// same results with and without instrumentation.
func TestInstrumentationPreservesResults(t *testing.T) {
	for seed := range testutil.Scaled[uint64](150) {
		g := &codeGenerator{Rand: rand.New(rand.NewPCG(seed, 1))}
		wasm := buildModule(g.randomExpr()...)
		for _, x := range []uint64{0, 7} {
			want, err := runModule(t, wasm, x, 0)
			got, metered := runModule(t, mustInstrument(t, wasm), x, 100)
			if got != want || (err == nil) != (metered == nil) {
				t.Fatalf("seed %d: instrumented f(%d) = %d, %v, want %d, %v", seed, x, got, metered, want, err)
			}
		}
	}
}

// FuzzMeter verifies that Instrument either rejects its input or returns a
// module that compiles if the input did.
func FuzzMeter(f *testing.F) {
	f.Add(buildModule(0x20, 0))
	f.Add(buildModule(opLoop, blockTypeEmpty, 0x0c, 0, opEnd, opUnreachable))
	f.Fuzz(func(t *testing.T, wasm []byte) {
		out, err := Instrument(wasm)
		if err != nil {
			return
		}
		ctx := context.Background()
		r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfigInterpreter())
		defer func() { _ = r.Close(ctx) }()
		if _, err := r.CompileModule(ctx, wasm); err != nil {
			return
		}
		if _, err := r.CompileModule(ctx, out); err != nil {
			t.Errorf("compiling the instrumented form of %x: %v", wasm, err)
		}
	})
}
