package meter

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// rewriteCode returns the module's code section with CPU metering added. Each
// function and loop gets a check of the remaining CPU budget (fuel), and a
// function that refills the fuel counter is appended.
func (m *moduleInfo) rewriteCode(r *binaryReader) ([]byte, error) {
	n := r.readU32()
	if r.err == nil && uint64(n) != uint64(len(m.typeIndexByFunc)) {
		return nil, errors.New("function count does not match the number of function bodies")
	}
	fuel := binary.AppendUvarint(nil, uint64(m.cpuGlobal()))
	slicesLeft := binary.AppendUvarint(nil, uint64(m.cpuGlobal())+1)
	get := slices.Concat([]byte{opGlobalGet}, fuel)
	set := slices.Concat([]byte{opGlobalSet}, fuel)
	check := slices.Concat(
		get, []byte{opConst, 1, opSub}, set, get, []byte{opConst, 0, opLeSigned, opIf, blockTypeEmpty, opCall},
		binary.AppendUvarint(nil, uint64(m.indexOfTimeSliceHandler())), []byte{opEnd},
	)
	out := binary.AppendUvarint(nil, uint64(n)+1)
	for i := range n {
		f := &funcRewriter{moduleInfo: m, fuelCheckCode: check, getFuelCode: get, setFuelCode: set}
		body, err := f.rewrite(r.readLengthPrefixed(), i)
		if r.err != nil {
			return nil, r.err
		}
		if err != nil {
			return nil, fmt.Errorf("function %d: %w", i, err)
		}
		out = append(binary.AppendUvarint(out, uint64(len(body))), body...)
	}
	if len(r.remainingBytes) > 0 {
		return nil, errors.New("unexpected data at the end of a module section")
	}
	getSlices := slices.Concat([]byte{opGlobalGet}, slicesLeft)
	rest := slices.Concat(
		// Growing the memory by zero pages makes wazero leave the machine code,
		// which lets Go preempt the goroutine.
		[]byte{0, opConst, 0, opMemoryGrow, 0, opDrop, opConst},
		encodeSLEB128(OperationsPerCPUTimeSlice), set,
		getSlices, []byte{opConst, 1, opSub, opGlobalSet}, slicesLeft,
		getSlices, []byte{opConst, 0, opLeSigned, opIf, blockTypeEmpty, opUnreachable, opEnd, opEnd},
	)
	return append(binary.AppendUvarint(out, uint64(len(rest))), rest...), nil
}

// A funcRewriter instruments the body of one function.
type funcRewriter struct {
	*moduleInfo
	fuelCheckCode, getFuelCode, setFuelCode []byte
	// scratchLocal is the index of an added local variable. It holds the length
	// operand of a bulk memory instruction, or the result of table.grow.
	scratchLocal  uint32
	rewrittenBody []byte
}

func (f *funcRewriter) rewrite(body []byte, index uint32) ([]byte, error) {
	r := &binaryReader{remainingBytes: body}
	locals := uint64(0)
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		locals += uint64(r.readU32())
		r.readByte()
	}
	declared := body[:len(body)-len(r.remainingBytes)]
	shape := f.typeIndexByFunc[index]
	if locals > 50_000 || uint64(shape) >= uint64(len(f.paramCountByType)) {
		return nil, errors.New("a function has too many local variables, or one of an unknown type")
	}
	f.scratchLocal = f.paramCountByType[shape] + uint32(locals)
	code := r.remainingBytes
	f.rewrittenBody = append(make([]byte, 0, len(code)+len(code)/2+len(f.fuelCheckCode)), f.fuelCheckCode...)
	// The second added local holds the stack size including this frame. Storing
	// it before each call avoids restoring the global at every function exit.
	stack := binary.AppendUvarint(nil, uint64(f.cpuGlobal())+2)
	frame := binary.AppendUvarint(nil, uint64(f.scratchLocal)+1)
	beforeCall := slices.Concat([]byte{opLocalGet}, frame, []byte{opGlobalSet}, stack)
	calls := false
	from := 0 // code[:from] has been copied
	for len(r.remainingBytes) > 0 {
		at := len(code) - len(r.remainingBytes)
		switch op := r.readByte(); op {
		case opLoop:
			r.skipLEB128(5)
			here := len(code) - len(r.remainingBytes)
			f.rewrittenBody = append(append(f.rewrittenBody, code[from:here]...), f.fuelCheckCode...)
			from = here
		case opCall, opCallIndirect:
			skipOperands(r, op)
			f.rewrittenBody = append(append(f.rewrittenBody, code[from:at]...), beforeCall...)
			from = at
			calls = true
		case 0xfc:
			const tableGrow = 15
			if subOpcode := r.readU32(); subOpcode == tableGrow {
				table := r.readU32()
				here := len(code) - len(r.remainingBytes)
				f.rewrittenBody = append(f.rewrittenBody, code[from:here]...)
				from = here
				f.emitTableGrowCheck(table)
			} else if f.skipBulkOperands(r, subOpcode) {
				f.rewrittenBody = append(f.rewrittenBody, code[from:at]...)
				from = at
				f.meterBulkOp()
			}
		default:
			skipOperands(r, op)
		}
	}
	if r.err != nil {
		return nil, r.err
	}
	f.rewrittenBody = append(f.rewrittenBody, code[from:]...)
	var prologue []byte
	if calls {
		prologue = slices.Concat(
			[]byte{opGlobalGet}, stack, []byte{opConst}, encodeSLEB128(64+8*f.scratchLocal),
			[]byte{opAdd, opLocalTee}, frame,
			[]byte{opConst}, encodeSLEB128(maxStackBytes), []byte{opGreaterUnsigned},
			f.trapIfNonZero(TrapStackExceeded),
		)
	}
	return slices.Concat(appendToVector(declared, []byte{2, typeI32}), prologue, f.rewrittenBody), nil
}

// trapIfNonZero returns Wasm bytecode that pops an i32 from the stack and traps
// if the value is not zero. Before trapping, the bytecode writes the code
// reason to the exported global named [CPUBudgetGlobalName]. The host reads
// that global to find out why the module trapped.
func (f *funcRewriter) trapIfNonZero(reason int8) []byte {
	code := []byte{opIf, blockTypeEmpty, opConst, byte(reason & 0x7f), opGlobalSet}
	return append(binary.AppendUvarint(code, uint64(f.cpuGlobal())+1), opUnreachable, opEnd)
}

// emitTableGrowCheck emits Wasm bytecode that traps if the preceding table.grow
// instruction failed. It does so only for a table whose maximum size
// [Instrument] has lowered. Envoy has no such limit, so a plugin that ignored
// the failure would silently behave differently than in Envoy.
func (f *funcRewriter) emitTableGrowCheck(table uint32) {
	if uint64(table) >= uint64(len(f.isTableSizeCapped)) || !f.isTableSizeCapped[table] {
		return
	}
	const minusOne = 0x7f
	result := binary.AppendUvarint(nil, uint64(f.scratchLocal))
	f.rewrittenBody = append(f.rewrittenBody, slices.Concat(
		[]byte{opLocalTee}, result, []byte{opLocalGet}, result, []byte{opConst, minusOne, opEqual},
		f.trapIfNonZero(TrapTableExceeded),
	)...)
}

// meterBulkOp emits Wasm code that counts the next bulk memory or table
// instruction against the CPU budget. Every 64 bytes written cost as much as
// one loop iteration. The code reads the instruction's length operand from the
// top of the stack and leaves it there.
func (f *funcRewriter) meterBulkOp() {
	length := binary.AppendUvarint(nil, uint64(f.scratchLocal))
	f.rewrittenBody = append(f.rewrittenBody, slices.Concat(
		[]byte{opLocalTee}, length, f.getFuelCode, []byte{opLocalGet}, length,
		[]byte{opConst, 6, opShiftRight, opSub}, f.setFuelCode,
	)...)
}

// skipBulkOperands skips the immediate operands of the instruction with the
// prefix 0xfc and the given subOpcode. It reports whether the instruction
// writes a range of memory or of a table.
func (f *funcRewriter) skipBulkOperands(r *binaryReader, subOpcode uint32) bool {
	switch {
	case subOpcode <= 7: // saturating float-to-integer conversions
	case subOpcode == 8, subOpcode == 10, subOpcode == 12, subOpcode == 14:
		// memory.init, memory.copy, table.init, table.copy.
		r.skipLEB128(5)
		r.skipLEB128(5)
	case subOpcode <= 17:
		r.skipLEB128(5)
	default:
		r.fail(fmt.Errorf("unsupported instruction 0xfc %d", subOpcode))
	}
	return subOpcode == 8 || (subOpcode >= 10 && subOpcode <= 12) || subOpcode == 14 || subOpcode == 17
}

// skipOperands advances r past the immediate operands of the Wasm instruction
// with the opcode op. If the instruction is not supported, it sets r.err.
func skipOperands(r *binaryReader, op byte) {
	switch {
	case op == 0x02, op == 0x04, op == 0x0c, op == 0x0d, op == 0x10, op >= 0x20 && op <= 0x26, op == 0x3f, op == 0x40,
		op == 0x41, op == 0xd0, op == 0xd2:
		r.skipLEB128(5)
	case op == 0x42:
		r.skipLEB128(10)
	case op == 0x0e: // br_table
		for n := uint64(r.readU32()) + 1; n > 0 && r.err == nil; n-- {
			r.skipLEB128(5)
		}
	case op == 0x11:
		r.skipLEB128(5)
		r.skipLEB128(5)
	case op >= 0x28 && op <= 0x3e:
		skipMemArg(r)
	case op == 0x1c:
		r.readBytes(r.readU32())
	case op == 0x43:
		r.readBytes(4)
	case op == 0x44:
		r.readBytes(8)
	case op == 0xfd:
		skipVectorOperands(r, r.readU32())
	case op <= 0x01, op == 0x05, op == 0x0b, op == 0x0f, op == 0x1a, op == 0x1b, op >= 0x45 && op <= 0xc4, op == 0xd1:
	case op == 0x12, op == 0x13:
		r.fail(fmt.Errorf("unsupported instruction %#x: tail calls are not supported; build the plugin without them",
			op))
	default:
		r.fail(fmt.Errorf("unsupported instruction %#x", op))
	}
}

// skipMemArg skips the alignment and the offset of a memory instruction.
func skipMemArg(r *binaryReader) {
	if r.readU32() >= 0x40 {
		r.fail(errors.New("multiple memories are not supported"))
	}
	r.skipLEB128(5)
}

// skipVectorOperands skips the immediate operands of the 128-bit vector
// instruction with the given subOpcode.
func skipVectorOperands(r *binaryReader, subOpcode uint32) {
	switch {
	case subOpcode <= 11, subOpcode == 92, subOpcode == 93:
		skipMemArg(r)
	case subOpcode == 12, subOpcode == 13:
		r.readBytes(16)
	case subOpcode >= 21 && subOpcode <= 34:
		r.readByte()
	case subOpcode >= 84 && subOpcode <= 91:
		skipMemArg(r)
		r.readByte()
	case subOpcode > 255:
		r.fail(fmt.Errorf("unsupported instruction 0xfd %d", subOpcode))
	}
}
