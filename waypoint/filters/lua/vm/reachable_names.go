package vm

// ReachableNames returns the string constants, such as method names, of the
// function fn and of the functions that it can reach through upvalues, global
// variables, tables, metatables and modules.
func (s *State) ReachableNames(fn Value) map[string]bool {
	names := map[string]bool{}
	seen := map[any]bool{}
	pending := []Value{fn}
	var moduleTables []*Table
	if pkg := s.globals.Field("package").Table(); pkg != nil {
		for _, name := range [...]string{"loaded", "preload"} {
			if modules := pkg.Field(name).Table(); modules != nil {
				moduleTables = append(moduleTables, modules)
			}
		}
	}
	var visitCode func(*funcProto)
	visitCode = func(p *funcProto) {
		if seen[p] {
			return
		}
		seen[p] = true
		for _, c := range p.constants {
			if name := c.asLuaString(); name != nil {
				names[name.text] = true
				pending = append(pending, s.globals.Get(c))
				for _, modules := range moduleTables {
					pending = append(pending, modules.Get(c))
				}
			}
		}
		for _, nested := range p.nestedFunctions {
			visitCode(nested)
		}
	}
	for len(pending) > 0 {
		v := pending[len(pending)-1]
		pending = pending[:len(pending)-1]
		if f := v.function(); f != nil && f.proto != nil && !seen[f] {
			seen[f] = true
			visitCode(f.proto)
			for _, cell := range f.upvalues {
				pending = append(pending, cell.captured)
			}
		} else if t := v.Table(); t != nil && !seen[t] {
			seen[t] = true
			pending = append(pending, t.array...)
			if t.metatable != nil {
				pending = append(pending, t.metatable.Value())
			}
			for _, e := range t.hashEntries {
				pending = append(pending, e.value)
			}
		}
	}
	return names
}
