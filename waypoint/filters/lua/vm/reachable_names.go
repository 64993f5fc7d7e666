package vm

// ReachableNames returns the strings, such as method names, that the function fn can
// reach through upvalues, global variables, tables, metatables and modules. inCode
// has the constants of fn and of the functions that it reaches. inData has the values
// of those variables, and the keys and values of those tables.
func (s *State) ReachableNames(fn Value) (inCode, inData map[string]bool) {
	search := nameSearch{
		inCode:  map[string]bool{},
		inData:  map[string]bool{},
		seen:    map[any]bool{},
		globals: s.globals,
		pending: []Value{fn},
	}
	pkg := s.globals.Field("package").Table()
	if pkg != nil {
		for _, name := range [...]string{"loaded", "preload"} {
			if modules := pkg.Field(name).Table(); modules != nil {
				search.modules = append(search.modules, modules)
			}
		}
	}
	for len(search.pending) > 0 {
		last := len(search.pending) - 1
		v := search.pending[last]
		search.pending = search.pending[:last]
		search.visit(v)
		// Only require turns a string from data into a module.
		if search.usesRequire {
			search.addModulesOfData(pkg)
		}
	}
	return search.inCode, search.inData
}

// A nameSearch holds the state of [State.ReachableNames].
type nameSearch struct {
	inCode, inData map[string]bool
	seen           map[any]bool
	globals        *Table
	modules        []*Table // the tables in which require looks
	pending        []Value
	usesRequire    bool
	moduleNames    []Value // the strings of inData that have not been looked up in modules
}

// markSeen reports whether the search meets object for the first time.
func (n *nameSearch) markSeen(object any) bool {
	isNew := !n.seen[object]
	n.seen[object] = true
	return isNew
}

func (n *nameSearch) visit(v Value) {
	if name := v.asLuaString(); name != nil && !n.inData[name.text] {
		n.inData[name.text] = true
		n.moduleNames = append(n.moduleNames, v)
	}
	if f := v.function(); f != nil && n.markSeen(f) {
		n.visitFunction(f)
	}
	if t := v.Table(); t != nil && n.markSeen(t) {
		n.visitTable(t)
	}
}

func (n *nameSearch) visitFunction(f *function) {
	// A script may call these under any name, as after "local require = require".
	switch f {
	case n.globals.Field("require").function():
		n.usesRequire = true
	case n.globals.Field("getfenv").function():
		n.pending = append(n.pending, n.globals.Value())
	}
	if f.proto == nil {
		return
	}
	n.visitCode(f.proto)
	for _, cell := range f.upvalues {
		n.pending = append(n.pending, cell.captured)
	}
}

func (n *nameSearch) visitCode(p *funcProto) {
	if !n.markSeen(p) {
		return
	}
	for _, c := range p.constants {
		if name := c.asLuaString(); name != nil {
			n.inCode[name.text] = true
			n.pending = append(n.pending, n.globals.Get(c))
			for _, modules := range n.modules {
				n.pending = append(n.pending, modules.Get(c))
			}
		}
	}
	for _, nested := range p.nestedFunctions {
		n.visitCode(nested)
	}
}

func (n *nameSearch) visitTable(t *Table) {
	n.pending = append(n.pending, t.array...)
	if t.metatable != nil {
		n.pending = append(n.pending, t.metatable.Value())
	}
	for _, e := range t.hashEntries {
		if !e.value.IsNil() { // the table keeps the keys of removed values
			n.pending = append(n.pending, e.key, e.value)
		}
	}
}

// addModulesOfData adds the modules that n.moduleNames name to the search. It omits _G and
// pkg, the module "package", because that ordinary word would lead to every global variable.
func (n *nameSearch) addModulesOfData(pkg *Table) {
	for _, name := range n.moduleNames {
		for _, modules := range n.modules {
			module := modules.Get(name)
			if t := module.Table(); t != pkg && t != n.globals {
				n.pending = append(n.pending, module)
			}
		}
	}
	n.moduleNames = nil
}
