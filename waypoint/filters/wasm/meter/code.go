package meter

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// rewrite adds the checks to the code section, and rest to its end.
func (m *module) rewrite(r *reader) ([]byte, error) {
	n := r.u32()
	if r.err == nil && uint64(n) != uint64(len(m.shape)) {
		return nil, errors.New("function count does not match the number of function bodies")
	}
	fuel, slicesLeft := binary.AppendUvarint(nil, uint64(m.fuel())), binary.AppendUvarint(nil, uint64(m.fuel())+1)
	get := slices.Concat([]byte{opGlobalGet}, fuel)
	set := slices.Concat([]byte{opGlobalSet}, fuel)
	check := slices.Concat(
		get, []byte{opConst, 1, opSub}, set, get, []byte{opConst, 0, opLeSigned, opIf, noResult, opCall}, binary.AppendUvarint(nil, uint64(m.rest())), []byte{opEnd},
	)
	out := binary.AppendUvarint(nil, uint64(n)+1)
	for i := range n {
		f := &function{module: m, check: check, get: get, set: set}
		body, err := f.rewrite(r.sized(), i)
		if r.err != nil {
			return nil, r.err
		}
		if err != nil {
			return nil, fmt.Errorf("function %d: %w", i, err)
		}
		out = append(binary.AppendUvarint(out, uint64(len(body))), body...)
	}
	if len(r.b) > 0 {
		return nil, errors.New("unexpected data at the end of a module section")
	}
	getSlices := slices.Concat([]byte{opGlobalGet}, slicesLeft)
	rest := slices.Concat(
		// Memory that grows by nothing: wazero leaves the machine code for that, and there Go can stop the goroutine.
		[]byte{0, opConst, 0, opMemoryGrow, 0, opDrop, opConst}, signed(Rounds), set,
		getSlices, []byte{opConst, 1, opSub, opGlobalSet}, slicesLeft,
		getSlices, []byte{opConst, 0, opLeSigned, opIf, noResult, opUnreachable, opEnd, opEnd},
	)
	return append(binary.AppendUvarint(out, uint64(len(rest))), rest...), nil
}

// function is one whose body is rewritten.
type function struct {
	*module
	check, get, set []byte
	// length is the index of a local of our own for how much memory an instruction fills.
	length uint32
	out    []byte
}

func (f *function) rewrite(body []byte, index uint32) ([]byte, error) {
	r := &reader{b: body}
	locals := uint64(0)
	for n := r.u32(); n > 0 && r.err == nil; n-- {
		locals += uint64(r.u32())
		r.byte()
	}
	declared := body[:len(body)-len(r.b)]
	shape := f.shape[index]
	if locals > 50_000 || uint64(shape) >= uint64(len(f.params)) {
		return nil, errors.New("a function has too many local variables, or one of an unknown type")
	}
	f.length = f.params[shape] + uint32(locals)
	code := r.b
	f.out = append(make([]byte, 0, len(code)+len(code)/2+len(f.check)), f.check...)
	// The second added local holds the stack size including this frame. Storing
	// it before each call saves restoring the global at every way out.
	stack := binary.AppendUvarint(nil, uint64(f.fuel())+2)
	frame := binary.AppendUvarint(nil, uint64(f.length)+1)
	beforeCall := slices.Concat([]byte{opLocalGet}, frame, []byte{opGlobalSet}, stack)
	calls := false
	from := 0 // what stands before has been copied
	for len(r.b) > 0 {
		at := len(code) - len(r.b)
		switch op := r.byte(); op {
		case opLoop:
			r.skip(5)
			here := len(code) - len(r.b)
			f.out = append(append(f.out, code[from:here]...), f.check...)
			from = here
		case opCall, opCallIndirect:
			operands(r, op)
			f.out = append(append(f.out, code[from:at]...), beforeCall...)
			from, calls = at, true
		case 0xfc:
			const tableGrow = 15
			if sub := r.u32(); sub == tableGrow {
				table := r.u32()
				here := len(code) - len(r.b)
				f.out = append(f.out, code[from:here]...)
				from = here
				f.checkGrowth(table)
			} else if f.many(r, sub) {
				f.out = append(f.out, code[from:at]...)
				from = at
				f.charge()
			}
		default:
			operands(r, op)
		}
	}
	if r.err != nil {
		return nil, r.err
	}
	f.out = append(f.out, code[from:]...)
	var prologue []byte
	if calls {
		prologue = slices.Concat(
			[]byte{opGlobalGet}, stack, []byte{opConst}, signed(64+8*f.length), []byte{opAdd, opLocalTee}, frame,
			[]byte{opConst}, signed(maxStack), []byte{opGreaterUnsigned}, f.trapIf(StackExceeded),
		)
	}
	return slices.Concat(grown(declared, []byte{2, i32}), prologue, f.out), nil
}

// trapIf returns code that pops a condition and, if it is true, sets Slices to
// the reason and traps.
func (f *function) trapIf(reason int8) []byte {
	code := []byte{opIf, noResult, opConst, byte(reason & 0x7f), opGlobalSet}
	return append(binary.AppendUvarint(code, uint64(f.fuel())+1), opUnreachable, opEnd)
}

// checkGrowth traps if the preceding table.grow failed on a limit that Meter has
// added. A plugin that ignored the failure would behave differently on Envoy.
func (f *function) checkGrowth(table uint32) {
	if uint64(table) >= uint64(len(f.clamped)) || !f.clamped[table] {
		return
	}
	const minusOne = 0x7f
	result := binary.AppendUvarint(nil, uint64(f.length))
	f.out = append(f.out, slices.Concat(
		[]byte{opLocalTee}, result, []byte{opLocalGet}, result, []byte{opConst, minusOne, opEqual}, f.trapIf(TableExceeded),
	)...)
}

// charge takes as many rounds as an instruction fills memory, 64 bytes each. The length is on top of the stack, and stays there.
func (f *function) charge() {
	length := binary.AppendUvarint(nil, uint64(f.length))
	f.out = append(f.out, slices.Concat(
		[]byte{opLocalTee}, length, f.get, []byte{opLocalGet}, length, []byte{opConst, 6, opShiftRight, opSub}, f.set,
	)...)
}

// many passes the operands of an instruction of the group 0xfc, and tells whether it fills memory or a table.
func (f *function) many(r *reader, sub uint32) bool {
	switch {
	case sub <= 7: // numbers become integers
	case sub == 8, sub == 10, sub == 12, sub == 14: // memory.init, memory.copy, table.init, table.copy
		r.skip(5)
		r.skip(5)
	case sub <= 17:
		r.skip(5)
	default:
		r.fail(fmt.Errorf("unsupported instruction 0xfc %d", sub))
	}
	return sub == 8 || sub >= 10 && sub <= 12 || sub == 14 || sub == 17
}

// operands passes those of an instruction.
func operands(r *reader, op byte) {
	switch {
	case op == 0x02, op == 0x04, op == 0x0c, op == 0x0d, op == 0x10, op >= 0x20 && op <= 0x26, op == 0x3f, op == 0x40, op == 0x41, op == 0xd0, op == 0xd2:
		r.skip(5)
	case op == 0x42:
		r.skip(10)
	case op == 0x0e: // br_table
		for n := uint64(r.u32()) + 1; n > 0 && r.err == nil; n-- {
			r.skip(5)
		}
	case op == 0x11:
		r.skip(5)
		r.skip(5)
	case op >= 0x28 && op <= 0x3e:
		address(r)
	case op == 0x1c:
		r.take(r.u32())
	case op == 0x43:
		r.take(4)
	case op == 0x44:
		r.take(8)
	case op == 0xfd:
		vector(r, r.u32())
	case op <= 0x01, op == 0x05, op == 0x0b, op == 0x0f, op == 0x1a, op == 0x1b, op >= 0x45 && op <= 0xc4, op == 0xd1:
	case op == 0x12, op == 0x13:
		r.fail(fmt.Errorf("unsupported instruction %#x: tail calls are not supported; build the plugin without them", op))
	default:
		r.fail(fmt.Errorf("unsupported instruction %#x", op))
	}
}

// address passes an alignment and an offset.
func address(r *reader) {
	if r.u32() >= 0x40 {
		r.fail(errors.New("multiple memories are not supported"))
	}
	r.skip(5)
}

// vector passes the operands of an instruction for vectors of 128 bits.
func vector(r *reader, sub uint32) {
	switch {
	case sub <= 11, sub == 92, sub == 93:
		address(r)
	case sub == 12, sub == 13:
		r.take(16)
	case sub >= 21 && sub <= 34:
		r.byte()
	case sub >= 84 && sub <= 91:
		address(r)
		r.byte()
	case sub > 255:
		r.fail(fmt.Errorf("unsupported instruction 0xfd %d", sub))
	}
}
