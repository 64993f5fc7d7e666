package meter

import "errors"

// Size holds the properties of a module that determine how much memory it
// needs. All values are in bytes.
type ModuleSize struct {
	// Code is the size of the code section.
	CodeBytes int64
	// Memory is the initial size of an instance's linear memory.
	InitialMemoryBytes int64
	// Tables is the largest size that an instance's tables can reach after
	// [Instrument].
	MaxTableBytes int64
}

// Measure returns the [Size] of a module without copying or compiling it.
func Measure(wasm []byte) (ModuleSize, error) {
	const header, pageSize, elementSize = 8, 64 << 10, 8
	if len(wasm) < header || string(wasm[:4]) != "\x00asm" {
		return ModuleSize{}, errors.New("not a WebAssembly module")
	}
	var size ModuleSize
	for r := (&binaryReader{b: wasm[header:]}); len(r.b) > 0; { // Instrument reports malformed sections
		id, section := r.readByte(), &binaryReader{b: r.readLengthPrefixed()}
		switch id {
		case sectionCode:
			size.CodeBytes += int64(len(section.b))
		case sectionMemory:
			section.readU32()
			initial, _ := section.readLimits()
			size.InitialMemoryBytes = int64(initial) * pageSize // at most 32 bits
		case sectionTable:
			for n := section.readU32(); n > 0 && section.err == nil; n-- {
				section.readByte()
				initial, limit := section.readLimits()
				// At most 32 bits.
				size.MaxTableBytes += int64(min(limit, initial+maxTableGrowth)) * elementSize
			}
		}
	}
	return size, nil
}
