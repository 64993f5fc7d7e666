package vm

// tableLibrary returns Lua's table library. As in Lua 5.1, its functions ignore
// metamethods.
func tableLibrary() NativeFuncsByName {
	return NativeFuncsByName{
		"insert": tableInsert,
		"remove": tableRemove,
		"concat": tableConcat,
		"sort":   tableSort,
		"move":   tableMove,
		"unpack": unpack,
		"getn":   func(t *Thread) int { return t.Return(Int(t.CheckTable(1).Len())) },
		"pack": func(t *Thread) int {
			table := t.NewTable(t.argCount, 1)
			t.setTableLiteralItems(table, 1, t.stack[t.argBase:t.stackTop])
			t.SetField(table, "n", Int(t.argCount))
			return t.Return(table.Value())
		},
		"maxn": func(t *Thread) int {
			table := t.CheckTable(1)
			n := float64(table.Len())
			for _, e := range table.hashEntries {
				if e.key.isNumber() && !e.value.IsNil() {
					n = max(n, e.key.float())
				}
			}
			return t.Return(NumberValue(n))
		},
		"foreach": func(t *Thread) int {
			table, fn := t.CheckTable(1), t.checkArgKind(2, KindFunction)
			for k, v := t.NextTableEntry(table, Value{}); !k.IsNil(); k, v = t.NextTableEntry(table, k) {
				if result := t.Call(fn, k, v); !result.IsNil() {
					return t.Return(result)
				}
			}
			return 0
		},
		"foreachi": func(t *Thread) int {
			table, fn := t.CheckTable(1), t.checkArgKind(2, KindFunction)
			for i := range table.Len() {
				if result := t.Call(fn, Int(i+1), table.Get(Int(i+1))); !result.IsNil() {
					return t.Return(result)
				}
			}
			return 0
		},
	}
}

func tableNew(t *Thread) int {
	return t.Return(t.NewTable(max(t.CheckInt(1), 0), max(t.CheckInt(2), 0)).Value())
}

func tableClear(t *Thread) int {
	table := t.CheckTable(1)
	table.array = nil
	table.hashEntries = nil
	table.hashIndex = nil
	table.numericKeyCount = 0
	return 0
}

func tableInsert(t *Thread) int {
	table := t.CheckTable(1)
	if t.argCount == 2 {
		t.Append(table, t.Arg(2))
		return 0
	}
	if t.argCount != 3 {
		t.Errorf("wrong number of arguments to 'insert'")
	}
	position, n := t.CheckInt(2), table.Len()
	if position >= 1 && position <= n {
		t.Append(table, table.array[n-1])
	}
	if position >= 1 && position <= n && table.Len() > n {
		copy(table.array[position:n], table.array[position-1:])
	} else { // The keys are not all in the array.
		for i := n; i >= position; i-- {
			t.CheckTime()
			t.RawSet(table, Int(i+1), table.Get(Int(i)))
		}
	}
	t.RawSet(table, Int(position), t.Arg(3))
	return 0
}

func tableRemove(t *Thread) int {
	table := t.CheckTable(1)
	n := table.Len()
	position := t.OptInt(2, n)
	if position < 1 || position > n {
		return 0
	}
	removed := table.array[position-1]
	copy(table.array[position-1:], table.array[position:])
	t.RawSet(table, Int(n), Value{})
	return t.Return(removed)
}

func tableConcat(t *Thread) int {
	table, separator := t.CheckTable(1), t.OptString(2, "")
	b := stringBuilder{thread: t}
	for i, last := t.OptInt(3, 1), t.OptInt(4, table.Len()); i <= last; i++ {
		v := table.Get(Int(i))
		text, ok := v.CoerceToString()
		if !ok {
			t.Errorf("invalid value (%s) at index %d in table for 'concat'", v.Kind(), i)
		}
		b.write(text)
		if i < last {
			b.write(separator)
		}
	}
	return t.Return(b.finish())
}

func tableMove(t *Thread) int {
	from := t.CheckTable(1)
	first := t.CheckInt(2)
	last := t.CheckInt(3)
	at := t.CheckInt(4)
	to := from
	if !t.Arg(5).IsNil() {
		to = t.CheckTable(5)
	}
	backward := to == from && at > first && at <= last
	for i := 0; i <= last-first; i++ {
		offset := i
		if backward {
			offset = last - first - i
		}
		t.CheckTime()
		t.RawSet(to, Int(at+offset), from.Get(Int(first+offset)))
	}
	return t.Return(to.Value())
}

// A tableSorter implements Lua's table.sort, as a quicksort with a
// median-of-three pivot. The sort is not stable, so the order of equal elements
// depends on the algorithm. To give the same order as LuaJIT, it makes exactly
// the same comparisons.
type tableSorter struct {
	t        *Thread
	table    *Table
	lessFunc Value // the comparison function, or nil
}

func tableSort(t *Thread) int {
	s := tableSorter{t: t, table: t.CheckTable(1)}
	if !t.Arg(2).IsNil() {
		s.lessFunc = t.checkArgKind(2, KindFunction)
	}
	s.sort(1, s.table.Len())
	return 0
}

func (s tableSorter) at(i int) Value { return s.table.Get(Int(i)) }

func (s tableSorter) swap(i, j int) {
	a, b := s.at(i), s.at(j)
	s.t.RawSet(s.table, Int(i), b)
	s.t.RawSet(s.table, Int(j), a)
}

func (s tableSorter) less(a, b Value) bool {
	if s.lessFunc.IsNil() {
		s.t.CheckTime()
		return s.t.less(a, b)
	}
	return s.t.Call(s.lessFunc, a, b).Truthy()
}

// sort sorts the elements lo to hi inclusive. It recurses only into the smaller
// partition.
func (s tableSorter) sort(lo, hi int) {
	for lo < hi {
		if s.less(s.at(hi), s.at(lo)) {
			s.swap(lo, hi)
		}
		if hi-lo == 1 {
			return
		}
		middle := (lo + hi) / 2
		if s.less(s.at(middle), s.at(lo)) {
			s.swap(middle, lo)
		} else if s.less(s.at(hi), s.at(middle)) {
			s.swap(middle, hi)
		}
		if hi-lo == 2 {
			return
		}
		s.swap(middle, hi-1)
		if p := s.partition(lo, hi); p-lo < hi-p {
			s.sort(lo, p-1)
			lo = p + 1
		} else {
			s.sort(p+1, hi)
			hi = p - 1
		}
	}
}

// partition partitions the elements lo to hi around the pivot at hi-1, and
// returns the pivot's final position.
func (s tableSorter) partition(lo, hi int) int {
	pivot := s.at(hi - 1)
	for i, j := lo, hi-1; ; s.swap(i, j) {
		for i++; s.less(s.at(i), pivot); i++ {
			if i >= hi {
				s.t.Errorf("invalid order function for sorting")
			}
		}
		for j--; s.less(pivot, s.at(j)); j-- {
			if j <= lo {
				s.t.Errorf("invalid order function for sorting")
			}
		}
		if j < i {
			s.swap(hi-1, i)
			return i
		}
	}
}
