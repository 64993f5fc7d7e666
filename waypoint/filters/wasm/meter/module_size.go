package meter

import "errors"

// ModuleSize holds the properties of a module that determine how much memory it
// needs. All values are in bytes.
type ModuleSize struct {
	// CodeBytes is the size of the code section.
	CodeBytes int64
	// InitialMemoryBytes is the initial size of an instance's linear memory.
	InitialMemoryBytes int64
	// MaxTableBytes is the largest size that an instance's tables can reach
	// after [Instrument].
	MaxTableBytes int64
}

// MeasureModuleSize returns the [ModuleSize] of a module without copying or
// compiling it.
func MeasureModuleSize(wasm []byte) (ModuleSize, error) {
	const header, pageSize, elementSize = 8, 64 << 10, 8
	if len(wasm) < header || string(wasm[:4]) != "\x00asm" {
		return ModuleSize{}, errors.New("not a WebAssembly module")
	}
	var size ModuleSize
	// Instrument reports malformed sections.
	for r := (&binaryReader{remainingBytes: wasm[header:]}); len(r.remainingBytes) > 0; {
		id, section := r.readByte(), &binaryReader{remainingBytes: r.readLengthPrefixed()}
		switch id {
		case sectionCode:
			size.CodeBytes += int64(len(section.remainingBytes))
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
