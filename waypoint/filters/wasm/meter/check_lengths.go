package meter

import "fmt"

// wazero allocates memory for a count or a length before it reads what follows. A
// few corrupt bytes could therefore make the proxy run out of memory. This file reads
// the sections that the instrumentation otherwise only copies, to confirm that they
// contain what they declare.

// checkLengths returns an error if a count or a length in the body of the section id
// exceeds the data that follows it.
func checkLengths(id byte, body []byte) error {
	r := &binaryReader{remainingBytes: body}
	switch id {
	case sectionGlobal:
		r.skipVector(r.skipGlobal)
	case sectionExport:
		r.skipVector(r.skipExport)
	case sectionElement:
		r.skipVector(r.skipElementSegment)
	case sectionData:
		r.skipVector(r.skipDataSegment)
	}
	return r.err
}

// skipVector reads a count, and calls skipEntry that many times or until it fails.
func (r *binaryReader) skipVector(skipEntry func()) {
	for n := r.readU32(); n > 0 && r.err == nil; n-- {
		skipEntry()
	}
}

func (r *binaryReader) skipIndex() { r.readU32() }

// These are the prefixes of a reference type that a heap type follows.
const (
	typeRefNull = 0x63
	typeRef     = 0x64
)

func (r *binaryReader) skipType() {
	if prefix := r.readByte(); prefix == typeRefNull || prefix == typeRef {
		r.skipLEB128(5)
	}
}

func (r *binaryReader) skipGlobal() {
	r.skipType()
	r.readByte() // whether it is mutable
	r.skipConstant()
}

func (r *binaryReader) skipExport() {
	r.readLengthPrefixed()
	r.readByte() // the kind
	r.skipIndex()
}

// These are the flags of an element or data segment.
const (
	segmentIsPassive      = 1
	segmentHasIndex       = 2
	segmentHasExpressions = 4
)

// skipPlacement skips the table or memory and the offset of an active segment. It
// returns the segment's flags.
func (r *binaryReader) skipPlacement() (flags uint32) {
	flags = r.readU32()
	if flags&segmentIsPassive != 0 {
		return flags
	}
	if flags&segmentHasIndex != 0 {
		r.skipIndex()
	}
	r.skipConstant()
	return flags
}

func (r *binaryReader) skipElementSegment() {
	flags := r.skipPlacement()
	if flags&(segmentIsPassive|segmentHasIndex) != 0 {
		r.skipType()
	}
	if flags&segmentHasExpressions != 0 {
		r.skipVector(r.skipConstant)
	} else {
		r.skipVector(r.skipIndex)
	}
}

func (r *binaryReader) skipDataSegment() {
	r.skipPlacement()
	r.readLengthPrefixed()
}

// skipConstant skips a constant expression.
func (r *binaryReader) skipConstant() {
	for op := r.readByte(); op != opEnd && r.err == nil; op = r.readByte() {
		switch op {
		case opConst, opGlobalGet, 0xd0, 0xd2: // ref.null and ref.func
			r.skipLEB128(5)
		case 0x42: // i64.const
			r.skipLEB128(10)
		case 0x43: // f32.const
			r.readBytes(4)
		case 0x44: // f64.const
			r.readBytes(8)
		case 0xfd: // v128.const, whose opcode has a second byte
			r.readBytes(1 + 16)
		default:
			r.fail(fmt.Errorf("unsupported instruction 0x%02x in a constant expression", op))
		}
	}
}
