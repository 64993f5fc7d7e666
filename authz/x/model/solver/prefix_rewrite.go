package solver

import (
	"cmp"
	"fmt"
	"regexp/syntax"
	"slices"
	"strings"
)

// A PrefixRewrite replaces Old with New at the start of a path. An empty result
// becomes "/". Both consist of ASCII characters that normalization keeps.
type PrefixRewrite struct{ Old, New string }

// Apply returns the rewritten path, or false if path does not start with r.Old.
func (r PrefixRewrite) Apply(path string) (string, bool) {
	rest, ok := strings.CutPrefix(path, r.Old)
	return cmp.Or(r.New+rest, "/"), ok
}

// A preimage stands for the paths that match expr after rewrite.
type preimage struct {
	rewrite PrefixRewrite
	expr    string
}

// beforeRewrite returns the test that a path passes if it passes t after r.
func (s *Solver) beforeRewrite(t *test, r PrefixRewrite) *test {
	// No regular expression of a rule starts with a NUL, so the name is free.
	name := fmt.Sprintf("\x00%q%q%s", r.Old, r.New, t.expr)
	s.preimages[name] = preimage{r, t.expr}
	return &test{
		expr: name,
		match: func(path string) bool {
			rewritten, ok := r.Apply(path)
			return ok && t.match(rewritten)
		},
	}
}

// compilePreimage returns a program that consumes p.rewrite.Old, and then continues
// where the program for p.expr would after p.rewrite.New.
func (s *Solver) compilePreimage(p preimage) *syntax.Prog {
	inner := s.automaton(p.expr)
	program := &syntax.Prog{Inst: slices.Clone(inner.program.Inst)}
	emit := func(in syntax.Inst) uint32 {
		program.Inst = append(program.Inst, in)
		return uint32(len(program.Inst) - 1)
	}
	branches := slices.Clone(inner.stateAfter(p.rewrite.New).threads)
	if inner.matches(cmp.Or(p.rewrite.New, "/")) {
		branches = append(branches, emit(syntax.Inst{Op: syntax.InstMatch}))
	}
	if len(branches) == 0 {
		program.Start = int(emit(syntax.Inst{Op: syntax.InstFail}))
		return program
	}
	next := branches[0]
	for _, branch := range branches[1:] {
		next = emit(syntax.Inst{Op: syntax.InstAlt, Out: branch, Arg: next})
	}
	for _, c := range slices.Backward([]rune(p.rewrite.Old)) {
		next = emit(syntax.Inst{Op: syntax.InstRune1, Out: next, Rune: []rune{c}})
	}
	program.Start = int(next)
	return program
}
