// Package meter makes the code of a WebAssembly module end.
//
// Go cannot interrupt machine code: a plugin with an endless loop would keep its processor for ever, and hold up every goroutine at the next garbage collection.
// wazero's own remedy leaves the machine code at each round of each loop, which makes loops seven times slower. So a module is rewritten before it is
// compiled: each round of a loop, and each call of a function, takes one off a counter. When that is used up, the code lets Go run for a moment, and stops
// if it has done so as often as the global [Slices] says.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package meter

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// Slices is the name of the global that Meter exports, an i32: how many slices of [Rounds] the module may still run. The host sets it before each call.
const SlicesGlobal = "gowaypoint.slices"

// Stack is the name of the other global that Meter exports, an i32. It is an
// estimate of the size of the call stack. The host resets it before each call.
const StackGlobal = "gowaypoint.stack"

// StartupSlices is the initial value of [Slices], about a minute of CPU time.
// It leaves room for plugins that compile thousands of rules when they start.
const StartupSlices = 120_000

// Values of [Slices] after a module has trapped on a limit other than CPU time.
const (
	StackExceeded = -1
	TableExceeded = -2
)

const (
	// maxStack limits the estimated call stack, which wazero would let grow to
	// 100 MB. Envoy's V8 allows 1 MB, but the estimate errs on the high side.
	maxStack = 4 << 20
	// maxTableGrowth is how many elements a module can add to each table.
	// Compilers emit fixed tables, and dynamic linking adds a few entries.
	maxTableGrowth = 1 << 16
)

// Rounds are those of a slice. They take a fraction of a millisecond, which is how long others may wait for the processor.
const RoundsPerSlice = 100_000

// Sections of a module, in the order in which they stand; custom ones may stand anywhere.
const (
	sectionCustom    = 0
	sectionType      = 1
	sectionImport    = 2
	sectionFunction  = 3
	sectionTable     = 4
	sectionMemory    = 5
	sectionGlobal    = 6
	sectionExport    = 7
	sectionCode      = 10
	sectionDataCount = 12 // stands before code
)

// Instructions that are written here.
const (
	opUnreachable     = 0x00
	opLoop            = 0x03
	opIf              = 0x04
	opEnd             = 0x0b
	opCall            = 0x10
	opCallIndirect    = 0x11
	opEqual           = 0x46
	opGreaterUnsigned = 0x4b
	opAdd             = 0x6a
	opDrop            = 0x1a
	opLocalGet        = 0x20
	opLocalTee        = 0x22
	opGlobalGet       = 0x23
	opGlobalSet       = 0x24
	opMemoryGrow      = 0x40
	opConst           = 0x41
	opLeSigned        = 0x4c
	opSub             = 0x6b
	opShiftRight      = 0x76
	typeI32           = 0x7f
	blockTypeEmpty    = 0x40
)

// module is what the rewriting knows of one.
type module struct {
	paramCounts []uint32 // of each type
	funcTypes   []uint32 // the type of each function of its own
	// Imported functions and globals come first in the numbering.
	importedFuncs, importedGlobals uint32
	ownGlobals                     uint32
	hasMemory                      bool
	// clamped reports for each table whether Meter has lowered its maximum.
	tableClamped []bool
}

// fuel is the index of the counter; the global behind it is Slices.
func (m *module) fuelGlobal() uint32 { return m.importedGlobals + m.ownGlobals }

// rest is the index of the function that is called when the counter is used up.
func (m *module) refuelFunc() uint32 {
	return m.importedFuncs + uint32(len(m.funcTypes))
} //nolint:gosec // a module has fewer

// Meter returns the module with counters. Custom sections, such as the names for debuggers, are left out. It takes time in proportion to the module's length. An
// error names what is not known: threads, exceptions and tail calls are not.
func Instrument(wasm []byte) ([]byte, error) {
	if !bytes.HasPrefix(wasm, []byte("\x00asm")) {
		return nil, errors.New("not a WebAssembly module")
	}
	if !bytes.HasPrefix(wasm[4:], []byte{1, 0, 0, 0}) {
		return nil, errors.New(
			"unsupported WebAssembly binary version: expected a version 1 core module, not a component")
	}
	m := &module{}
	r := &reader{b: wasm[8:]}
	out := append(make([]byte, 0, len(wasm)+len(wasm)/4), wasm[:8]...)
	last := 0
	emit := func(id byte, body []byte) {
		out = append(binary.AppendUvarint(append(out, id), uint64(len(body))), body...)
	}
	for len(r.b) > 0 {
		id, body := r.readByte(), r.readSized()
		if r.err != nil {
			return nil, r.err
		}
		if id == sectionCustom {
			continue
		}
		at := sectionOrder(id)
		if at <= last {
			return nil, fmt.Errorf("section %d is out of order", id)
		}
		if last < sectionOrder(sectionGlobal) && at > sectionOrder(sectionGlobal) {
			emit(sectionGlobal, m.addGlobals([]byte{0}, &reader{}))
		}
		last = at
		changed, err := m.rewriteSection(id, body)
		if err != nil {
			return nil, fmt.Errorf("section %d: %w", id, err)
		}
		emit(id, changed)
	}
	if r.err != nil {
		return nil, r.err
	}
	if last < sectionOrder(sectionCode) || !m.hasMemory {
		return nil, errors.New("module has no code section or no memory")
	}
	return out, nil
}

// place is where a section stands.
func sectionOrder(id byte) int {
	switch {
	case id == sectionDataCount:
		return 2*sectionCode - 1
	case id > sectionDataCount:
		return 1000 + int(id) // refused by section
	}
	return 2 * int(id)
}

// section returns a section as it is in the metered module.
func (m *module) rewriteSection(id byte, body []byte) ([]byte, error) {
	r := &reader{b: body}
	if id > sectionDataCount {
		return nil, errors.New("unknown section")
	}
	var out []byte
	switch id {
	case sectionType:
		m.readTypes(r)
		out = appendToVector(body, []byte{0x60, 0, 0})
	case sectionImport:
		m.readImports(r)
		out = body
	case sectionFunction:
		for n := r.readU32(); n > 0 && r.err == nil; n-- {
			m.funcTypes = append(m.funcTypes, r.readU32())
		}
		out = appendToVector(body, binary.AppendUvarint(nil, uint64(len(m.paramCounts)-1))) // the type of rest
	case sectionTable:
		out = m.clampTables(r)
	case sectionMemory:
		m.hasMemory = m.hasMemory || r.readU32() > 0
		return body, r.err
	case sectionGlobal:
		out = m.addGlobals(body, r)
		return out, r.err
	case sectionExport:
		for i, name := range []string{SlicesGlobal, StackGlobal} {
			entry := append(binary.AppendUvarint(nil, uint64(len(name))), name...)
			body = appendToVector(body, binary.AppendUvarint(append(entry, 3), uint64(m.fuelGlobal())+1+uint64(i)))
		}
		return body, nil
	case sectionCode:
		return m.rewriteCode(r)
	default:
		return body, nil
	}
	if r.err == nil && len(r.b) > 0 {
		r.fail(errors.New("unexpected data at the end of a module section"))
	}
	return out, r.err
}

// grown is a vector with one more entry.
func appendToVector(vector, entry []byte) []byte {
	r := &reader{b: vector}
	n := r.readU32()
	return slices.Concat(binary.AppendUvarint(nil, uint64(n)+1), r.b, entry)
}

// addGlobals adds the counter, Slices and Stack. r stands at the beginning of the section.
func (m *module) addGlobals(body []byte, r *reader) []byte {
	if len(r.b) > 0 {
		m.ownGlobals = r.readU32()
	}
	for _, initial := range []uint32{RoundsPerSlice, StartupSlices, 0} {
		body = appendToVector(body,
			slices.Concat([]byte{typeI32, 1, opConst}, encodeSignedLEB128(initial), []byte{opEnd}))
	}
	return body
}

// clampTables gives every table a maximum size, because wazero's memory limit
// does not cover tables.
func (m *module) clampTables(r *reader) []byte {
	n := r.readU32()
	out := binary.AppendUvarint(nil, uint64(n))
	for ; n > 0 && r.err == nil; n-- {
		kind := r.readByte()
		initial, declared := r.readLimits()
		limit := min(declared, initial+maxTableGrowth)
		m.tableClamped = append(m.tableClamped, limit < declared)
		out = binary.AppendUvarint(binary.AppendUvarint(append(out, kind, 1), initial), limit)
	}
	return out
}

func (m *module) readTypes(r *reader) {
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		if r.readByte() != 0x60 {
			r.fail(errors.New("the module's type section has an entry that is not a function type"))
			return
		}
		params := r.readU32()
		r.readBytes(params)
		r.readBytes(r.readU32())
		m.paramCounts = append(m.paramCounts, params)
	}
	m.paramCounts = append(m.paramCounts, 0) // that of rest
}

func (m *module) readImports(r *reader) {
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		r.readSized()
		r.readSized()
		switch kind := r.readByte(); kind {
		case 0:
			r.readU32()
			m.importedFuncs++
		case 1:
			r.readByte()
			r.readLimits()
		case 2:
			r.readLimits()
			m.hasMemory = true
		case 3:
			r.readBytes(2)
			m.importedGlobals++
		default:
			r.fail(fmt.Errorf("unsupported import kind %d", kind))
		}
	}
}

// signed writes a positive number in signed LEB128.
func encodeSignedLEB128(v uint32) (out []byte) {
	for v >= 0x40 {
		out = append(out, byte(v&0x7f|0x80)) //nolint:gosec // seven bits
		v >>= 7
	}
	return append(out, byte(v))
}
