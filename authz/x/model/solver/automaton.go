package solver

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"
)

// printable is ASCII without its control characters, in the order that examples
// prefer.
const printable = "xyzabcdefghijklmnopqrstuvw0123456789/-._XYZABCDEFGHIJKLMNOPQRSTUVW:~@+=,;!$&'()*[]|^{}<>\"`%?#\\ "

// A byteSet has a bit for each index of printable, and for each byte from 128 up.
type byteSet [4]uint64

const (
	wordBits   = 64 // in an element of a byteSet
	fullWord   = 1<<wordBits - 1
	byteValues = 256
)

func allBytes() byteSet {
	return byteSet{fullWord, 1<<(len(printable)-wordBits) - 1, fullWord, fullWord}
}

func (a *byteSet) add(c rune) {
	i := int(c)
	if c < utf8.RuneSelf {
		i = strings.IndexByte(printable, byte(c))
	}
	if 0 <= i && i < byteValues {
		a[i/wordBits] |= 1 << (i % wordBits)
	}
}

// split returns the bytes of a that are in b, and the others.
func (a *byteSet) split(b *byteSet) (in, out byteSet) {
	for i := range a {
		in[i] = a[i] & b[i]
		out[i] = a[i] &^ b[i]
	}
	return in, out
}

// first returns the position of the first bit, or -1 if a is empty.
func (a *byteSet) first() int {
	for i, word := range a {
		if word != 0 {
			return wordBits*i + bits.TrailingZeros64(word)
		}
	}
	return -1
}

// An automaton is the DFA of a regular expression. Its states are built on demand.
type automaton struct {
	program *syntax.Prog
	literal *value // the only string that matches, if that is known
	start   *state
	states  map[string]*state
	classes map[uint32]byteSet // by instruction
}

type state struct {
	id      uint32
	threads []uint32 // the instructions that consume the next byte
	accepts bool
	edges   []edge // together, they have all bytes
}

type edge struct {
	bytes byteSet
	to    *state
}

// maxAutomata limits their memory to some tens of megabytes.
const maxAutomata = 5000

func (s *Solver) automaton(expr string) *automaton {
	if a := s.automata[expr]; a != nil {
		return a
	}
	if len(s.automata) >= maxAutomata {
		clear(s.automata)
	}
	a := &automaton{program: s.compile(expr), states: map[string]*state{}, classes: map[uint32]byteSet{}}
	if text, complete := a.program.Prefix(); complete && strings.Trim(text, printable) == "" {
		a.literal = valuesOf(text)[0]
	}
	a.start = a.state([]uint32{uint32(a.program.Start)})
	s.automata[expr] = a
	return a
}

// compile returns the program for a regular expression, or for the name of a preimage.
func (s *Solver) compile(expr string) *syntax.Prog {
	if p, ok := s.preimages[expr]; ok {
		return s.compilePreimage(p)
	}
	re, err := syntax.Parse(expr, syntax.Perl)
	if err != nil {
		s.fail(err)
		re = &syntax.Regexp{Op: syntax.OpNoMatch}
	}
	dropOuterAnchors(re, true, true)
	program, _ := syntax.Compile(re.Simplify()) // it never fails
	if slices.ContainsFunc(program.Inst, func(in syntax.Inst) bool { return in.Op == syntax.InstEmptyWidth }) {
		s.fail(fmt.Errorf("the solver does not support the anchors in the regular expression %q", expr))
	}
	return program
}

// dropOuterAnchors removes the anchors that a full match implies. first and last
// say whether re is at the start and at the end of the whole expression.
func dropOuterAnchors(re *syntax.Regexp, first, last bool) {
	if (first && re.Op == syntax.OpBeginText) || (last && re.Op == syntax.OpEndText) {
		re.Op = syntax.OpEmptyMatch
	}
	for i, sub := range re.Sub {
		switch re.Op {
		case syntax.OpConcat:
			dropOuterAnchors(sub, first && i == 0, last && i == len(re.Sub)-1)
		case syntax.OpCapture, syntax.OpAlternate, syntax.OpQuest:
			dropOuterAnchors(sub, first, last)
		}
	}
}

// state returns the state that continues at the given instructions.
func (a *automaton) state(at []uint32) *state {
	slices.Sort(at)
	at = slices.Compact(at)
	var key []byte
	for _, pc := range at {
		key = binary.LittleEndian.AppendUint32(key, pc)
	}
	if st := a.states[string(key)]; st != nil {
		return st
	}
	st := &state{id: uint32(len(a.states))}
	a.states[string(key)] = st
	for i := 0; i < len(at); i++ {
		if slices.Contains(at[:i], at[i]) {
			continue
		}
		switch in := &a.program.Inst[at[i]]; in.Op {
		case syntax.InstAlt, syntax.InstAltMatch:
			at = append(at, in.Out, in.Arg)
		case syntax.InstCapture, syntax.InstNop, syntax.InstEmptyWidth:
			at = append(at, in.Out)
		case syntax.InstMatch:
			st.accepts = true
		default:
			st.threads = append(st.threads, at[i])
		}
	}
	return st
}

// class returns the bytes that an instruction consumes.
func (a *automaton) class(pc uint32) byteSet {
	set, known := a.classes[pc]
	switch in := &a.program.Inst[pc]; {
	case in.Op == syntax.InstRune1:
		set.add(in.Rune[0])
	case in.Op == syntax.InstRuneAny || in.Op == syntax.InstRuneAnyNotNL:
		return allBytes()
	case !known:
		for c := range rune(byteValues) {
			if in.MatchRune(c) {
				set.add(c)
			}
		}
		a.classes[pc] = set
	}
	return set
}

func (a *automaton) edges(st *state) []edge {
	if st.edges != nil {
		return st.edges
	}
	var partition func(bytes byteSet, threads, next []uint32)
	partition = func(bytes byteSet, threads, next []uint32) {
		switch {
		case bytes.first() < 0:
		case len(threads) == 0:
			st.edges = append(st.edges, edge{bytes, a.state(slices.Clone(next))})
		default:
			in, out := bytes.split(new(a.class(threads[0])))
			partition(in, threads[1:], append(next, a.program.Inst[threads[0]].Out))
			partition(out, threads[1:], next)
		}
	}
	partition(allBytes(), st.threads, nil)
	return st.edges
}

func (a *automaton) matches(text string) bool { return a.stateAfter(text).accepts }

func (a *automaton) stateAfter(text string) *state {
	st := a.start
	for _, c := range []byte(text) {
		var one byteSet
		one.add(rune(c))
		for _, e := range a.edges(st) {
			if in, _ := one.split(&e.bytes); in == one {
				st = e.to
			}
		}
	}
	return st
}

// A prefix is a string, with the state of each automaton after it.
type prefix struct {
	parent *prefix
	last   int // the position of the last byte in a byteSet
	states []*state
}

func (p *prefix) String() string {
	var text []byte
	for ; p.parent != nil; p = p.parent {
		if p.last < len(printable) {
			text = append(text, printable[p.last])
		} else {
			text = append(text, byte(p.last))
		}
	}
	slices.Reverse(text)
	return string(text)
}

// shortest returns the shortest string that matches all expressions of in, and none
// of out. It searches the product of their automata breadth first.
func (s *Solver) shortest(in, out []string) (string, bool) {
	var automata []*automaton
	var next []*state
	for _, expr := range slices.Concat(in, out) {
		a := s.automaton(expr)
		automata = append(automata, a)
		next = append(next, a.start)
	}
	queue := []*prefix{{states: slices.Clone(next)}}
	seen := map[string]bool{}
	const idSize = 4 // bytes in the id of a state
	key := make([]byte, idSize*len(automata))
	// extend queues p once for each way in which the automata from i on treat bytes.
	var extend func(p *prefix, i int, bytes byteSet)
	extend = func(p *prefix, i int, bytes byteSet) {
		s.steps -= stepsPerEdge
		if i == len(automata) {
			if !seen[string(key)] {
				s.steps -= stepsPerState + stepsPerStatePart*len(automata)
				seen[string(key)] = true
				queue = append(queue, &prefix{parent: p, last: bytes.first(), states: slices.Clone(next)})
			}
			return
		}
		for _, e := range automata[i].edges(p.states[i]) {
			common, _ := bytes.split(&e.bytes)
			isDeadEnd := i < len(in) && e.to.threads == nil && !e.to.accepts
			if !isDeadEnd && common.first() >= 0 {
				next[i] = e.to
				binary.LittleEndian.PutUint32(key[idSize*i:], e.to.id)
				extend(p, i+1, common)
			}
		}
	}
	accepts := func(st *state) bool { return st.accepts }
	rejects := func(st *state) bool { return !st.accepts }
	for ; len(queue) > 0 && s.steps >= 0; queue = queue[1:] {
		p := queue[0]
		matchesAllIn := !slices.ContainsFunc(p.states[:len(in)], rejects)
		if matchesAllIn && !slices.ContainsFunc(p.states[len(in):], accepts) {
			return p.String(), true
		}
		end := len(queue)
		extend(p, 0, allBytes())
		slices.SortFunc(queue[end:], func(a, b *prefix) int { return a.last - b.last })
	}
	return "", false
}
