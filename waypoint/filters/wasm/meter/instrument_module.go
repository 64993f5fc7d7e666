// Package meter instruments a WebAssembly module so that its code cannot run
// forever.
//
// Go cannot interrupt machine code. A plugin with an infinite loop would occupy
// its CPU forever, and would block every goroutine at the next garbage
// collection. wazero's own remedy leaves the machine code on each iteration of
// each loop, which makes loops seven times slower.
//
// Instead, a module is rewritten before it is compiled. Each loop iteration and
// each function call is one round, and decrements a fuel counter. When the fuel
// runs out, the code briefly returns to Go and starts a new slice of
// [OperationsPerCPUTimeSlice] rounds. It traps when it has used as many slices
// as the global [CPUBudgetGlobalName] allows.
package meter

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// CPUBudgetGlobalName is the name of an i32 global that [Instrument] exports.
// The global holds the module's remaining CPU budget, in slices of
// [OperationsPerCPUTimeSlice] loop iterations and function calls. The host sets
// it before each call.
const CPUBudgetGlobalName = "gowaypoint.slices"

// StackSizeGlobalName is the name of an exported i32 global that [Instrument]
// adds to a Wasm module. The instrumented code uses the global to track the
// estimated size of its call stack. The host resets the global before each call
// into the module.
const StackSizeGlobalName = "gowaypoint.stack"

// StartupSlices is the CPU budget that a Wasm module starts with, in the global
// [CPUBudgetGlobalName]. It equals about a minute of CPU time. The unit is
// [OperationsPerCPUTimeSlice] loop iterations or function calls. The budget is
// enough for plugins that compile thousands of rules when they start.
const StartupSlices = 120_000

// These are the values of [CPUBudgetGlobalName] after a module has trapped on a
// limit other than CPU time.
const (
	TrapStackExceeded = -1
	TrapTableExceeded = -2
)

const (
	// maxStackBytes limits the estimated call stack, which wazero would let
	// grow to 100 MB. Envoy's V8 allows 1 MB, but the estimate errs on the high
	// side.
	maxStackBytes = 4 << 20
	// maxTableGrowth is the number of elements that a module can add to each
	// table. Compilers emit fixed tables, and dynamic linking adds only a few
	// entries.
	maxTableGrowth = 1 << 16
)

// OperationsPerCPUTimeSlice is the number of loop iterations and function calls
// that a module may execute in one CPU time slice. A slice takes a fraction of
// a millisecond, which is the longest that other goroutines may wait for the
// CPU.
const OperationsPerCPUTimeSlice = 100_000

// These are the IDs of a module's sections. Sections appear in the order of
// their IDs, except that custom sections may appear anywhere.
const (
	sectionCustom    = 0
	sectionType      = 1
	sectionImport    = 2
	sectionFunction  = 3
	sectionTable     = 4
	sectionMemory    = 5
	sectionGlobal    = 6
	sectionExport    = 7
	sectionElement   = 9
	sectionCode      = 10
	sectionData      = 11
	sectionDataCount = 12 // precedes the code section
)

// These are the opcodes and type codes that the instrumentation emits.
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

// A moduleInfo holds the information about a Wasm module that is needed to
// instrument it.
type moduleInfo struct {
	paramCountByType []uint32
	typeIndexByFunc  []uint32
	// Imported functions and globals precede the module's own in the index
	// space.
	importedFuncCount, importedGlobalCount uint32
	definedGlobalCount                     uint32
	hasMemory                              bool
	// isTableSizeCapped records for each table whether its maximum size has
	// been lowered.
	isTableSizeCapped []bool
}

// cpuGlobal returns the index of the first of three globals that [Instrument]
// appends to a Wasm module. That global counts down the loop iterations and
// function calls left in the current unit of CPU budget. The other two globals
// are exported as [CPUBudgetGlobalName] and [StackSizeGlobalName].
func (m *moduleInfo) cpuGlobal() uint32 {
	return m.importedGlobalCount + m.definedGlobalCount
}

// indexOfTimeSliceHandler returns the index of the added Wasm function that
// runs whenever the module has used up a CPU time slice.
func (m *moduleInfo) indexOfTimeSliceHandler() uint32 {
	return m.importedFuncCount + uint32(len(m.typeIndexByFunc))
} // the function count fits in 32 bits

// Instrument returns a copy of the given Wasm module with added code that
// limits its CPU time, stack size and table sizes. Custom sections, such as
// debug names, are omitted. It runs in time proportional to the module's
// length. It returns an error that names the feature if the module uses
// threads, exceptions or tail calls, which are not supported.
func Instrument(wasm []byte) ([]byte, error) {
	if !bytes.HasPrefix(wasm, []byte("\x00asm")) {
		return nil, errors.New("not a WebAssembly module")
	}
	if !bytes.HasPrefix(wasm[4:], []byte{1, 0, 0, 0}) {
		return nil, errors.New(
			"unsupported WebAssembly binary version: expected a version 1 core module, not a component")
	}
	m := &moduleInfo{}
	r := &binaryReader{remainingBytes: wasm[8:]}
	out := append(make([]byte, 0, len(wasm)+len(wasm)/4), wasm[:8]...)
	last := 0
	emit := func(id byte, body []byte) {
		out = append(binary.AppendUvarint(append(out, id), uint64(len(body))), body...)
	}
	for len(r.remainingBytes) > 0 {
		id, body := r.readByte(), r.readLengthPrefixed()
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
			emit(sectionGlobal, m.appendGlobals([]byte{0}, &binaryReader{}))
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

// sectionOrder returns a sort key for the position at which the section id must
// appear in a module.
func sectionOrder(id byte) int {
	switch {
	case id == sectionDataCount:
		return 2*sectionCode - 1
	case id > sectionDataCount:
		return 1000 + int(id) // rejected by rewriteSection
	}
	return 2 * int(id)
}

// rewriteSection returns the body of the section id as it appears in the
// instrumented module.
func (m *moduleInfo) rewriteSection(id byte, body []byte) ([]byte, error) {
	r := &binaryReader{remainingBytes: body}
	if id > sectionDataCount {
		return nil, errors.New("unknown section")
	}
	if err := checkLengths(id, body); err != nil {
		return nil, err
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
			m.typeIndexByFunc = append(m.typeIndexByFunc, r.readU32())
		}
		// The type of the refuel function.
		out = appendToVector(body, binary.AppendUvarint(nil, uint64(len(m.paramCountByType)-1)))
	case sectionTable:
		out = m.limitTableSizes(r)
	case sectionMemory:
		m.hasMemory = m.hasMemory || r.readU32() > 0
		return body, r.err
	case sectionGlobal:
		out = m.appendGlobals(body, r)
		return out, r.err
	case sectionExport:
		for i, name := range []string{CPUBudgetGlobalName, StackSizeGlobalName} {
			entry := append(binary.AppendUvarint(nil, uint64(len(name))), name...)
			body = appendToVector(body,
				binary.AppendUvarint(append(entry, 3), uint64(m.cpuGlobal())+1+uint64(i)))
		}
		return body, nil
	case sectionCode:
		return m.rewriteCode(r)
	default:
		return body, nil
	}
	if r.err == nil && len(r.remainingBytes) > 0 {
		r.fail(errors.New("unexpected data at the end of a module section"))
	}
	return out, r.err
}

// appendToVector returns the encoded Wasm vector with entry appended and its
// count incremented.
func appendToVector(vector, entry []byte) []byte {
	r := &binaryReader{remainingBytes: vector}
	n := r.readU32()
	return slices.Concat(binary.AppendUvarint(nil, uint64(n)+1), r.remainingBytes, entry)
}

// appendGlobals appends three globals to the body of a Wasm global section: the
// counter for the current CPU time slice, [CPUBudgetGlobalName] and
// [StackSizeGlobalName]. It returns the new body. r must be positioned at the
// start of the section.
func (m *moduleInfo) appendGlobals(body []byte, r *binaryReader) []byte {
	if len(r.remainingBytes) > 0 {
		m.definedGlobalCount = r.readU32()
	}
	for _, initial := range []uint32{OperationsPerCPUTimeSlice, StartupSlices, 0} {
		body = appendToVector(body,
			slices.Concat([]byte{typeI32, 1, opConst}, encodeSLEB128(initial), []byte{opEnd}))
	}
	return body
}

// limitTableSizes returns the table section with a maximum size for every
// table, because wazero's memory limit does not cover tables.
func (m *moduleInfo) limitTableSizes(r *binaryReader) []byte {
	n := r.readU32()
	out := binary.AppendUvarint(nil, uint64(n))
	for ; n > 0 && r.err == nil; n-- {
		kind := r.readByte()
		initial, declared := r.readLimits()
		limit := min(declared, initial+maxTableGrowth)
		m.isTableSizeCapped = append(m.isTableSizeCapped, limit < declared)
		out = binary.AppendUvarint(binary.AppendUvarint(append(out, kind, 1), initial), limit)
	}
	return out
}

func (m *moduleInfo) readTypes(r *binaryReader) {
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		if r.readByte() != 0x60 {
			r.fail(errors.New("the module's type section has an entry that is not a function type"))
			return
		}
		params := r.readU32()
		r.readBytes(params)
		r.readBytes(r.readU32())
		m.paramCountByType = append(m.paramCountByType, params)
	}
	m.paramCountByType = append(m.paramCountByType, 0) // the type of the refuel function
}

func (m *moduleInfo) readImports(r *binaryReader) {
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		r.readLengthPrefixed()
		r.readLengthPrefixed()
		switch kind := r.readByte(); kind {
		case 0:
			r.readU32()
			m.importedFuncCount++
		case 1:
			r.readByte()
			r.readLimits()
		case 2:
			r.readLimits()
			m.hasMemory = true
		case 3:
			r.readBytes(2)
			m.importedGlobalCount++
		default:
			r.fail(fmt.Errorf("unsupported import kind %d", kind))
		}
	}
}

// encodeSLEB128 returns the non-negative number v in signed LEB128 encoding.
func encodeSLEB128(v uint32) (out []byte) {
	for v >= 0x40 {
		out = append(out, byte(v&0x7f|0x80)) // seven bits
		v >>= 7
	}
	return append(out, byte(v))
}
