// Package solver finds a request that satisfies a combination of compiled rules,
// or proves that there is none.
//
//	s := solver.New(solver.Options{Paths: pathnorm.Base})
//	before := s.Gate(oldChain, solver.View{})
//	after := s.Gate(newChain, solver.View{})
//	for q := range s.Stopped(after, before, solver.True) {
//		fmt.Println("now allowed:", &q)
//	}
//	proved := s.Err() == nil
//
// A proof covers the requests that [Assumptions] describes. The solver treats all
// attributes as independent, although a few are not, such as the path and the
// :path header. That cannot make a proof wrong, but it can make an example wrong.
// Confirm each example with the evaluator.
//
// The API of this package may change in any release.
package solver

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Assumptions describes the requests that a proof covers.
const Assumptions = "requests with a normalized path, one line per header, known addresses, an identity in Istio's format, and no control characters"

// ErrLimit means that a search used all of its steps.
var ErrLimit = errors.New("the search stopped at its limit")

// DefaultSteps takes a second or two, which is as long as a user should wait for
// a search that is unlikely to end.
const DefaultSteps = 150_000_000

// Options configures a [Solver].
type Options struct {
	// Default provides the protocol, and the values that examples have where
	// the rules leave a choice.
	Default query.Query
	// TrustDomain is preferred in examples. The default is Istio's, cluster.local.
	TrustDomain string
	// Paths is the mesh's path normalization. The zero value is NONE.
	Paths pathnorm.Options
	// Steps is the reserve for hard searches, which all searches share. Each one
	// also gets steps in proportion to the size of the rules, so that size alone
	// does not exhaust the reserve. Zero means [DefaultSteps].
	Steps int
}

// A Solver builds and solves formulas. The same calls give the same results. It is
// not safe for concurrent use.
type Solver struct {
	options Options
	err     error
	steps   int // remaining

	nodes     []node // indexed by Formula
	byKey     map[string]Formula
	variables map[variableKey]*variable
	present   []*variable // those that every request has
	automata  map[string]*automaton
	preimages map[string]preimage // by the name that stands for an expression
	values    map[string]*value   // results of choose

	trail     []Formula   // the assumptions of the current search, in order
	decisions []int       // the index in trail at which each level starts
	repaired  []*variable // those that have required tests
}

// New returns a Solver.
func New(o Options) *Solver {
	o.TrustDomain = cmp.Or(o.TrustDomain, "cluster.local")
	o.Steps = cmp.Or(o.Steps, DefaultSteps)
	return &Solver{
		options:   o,
		steps:     o.Steps,
		nodes:     make([]node, True+1),
		byKey:     map[string]Formula{setKey(nil): True},
		variables: map[variableKey]*variable{},
		automata:  map[string]*automaton{},
		preimages: map[string]preimage{},
		values:    map[string]*value{},
	}
}

// Err returns the first reason why a search may have missed a request:
// [ErrLimit], or a clause that the solver declines. If it is nil, every search
// that found nothing is a proof.
func (s *Solver) Err() error { return s.err }

func (s *Solver) fail(err error) { s.err = cmp.Or(s.err, err) }

// A Formula is a condition on requests, and -f is the negation of f. Two formulas
// of one [Solver] are equal if they have the same structure.
type Formula int32

// True holds for every request, and False for none.
const (
	True  Formula = 1
	False Formula = -True
)

func constant(holds bool) Formula {
	if holds {
		return True
	}
	return False
}

// A node is a test of one attribute, or else the conjunction of its parts.
type node struct {
	test  *test
	parts []Formula
	// violated is the index of the part that was last found to be false. The next
	// evaluation starts there, because related rules tend to be neighbors.
	violated int

	assumed Formula   // the node or its negation, if that is on the trail
	level   int       // of the latest decision that assumed depends on
	reason  []Formula // the assumptions that imply assumed
}

func (s *Solver) node(f Formula) *node { return &s.nodes[max(f, -f)] }

func (s *Solver) intern(key string, n node) Formula {
	f, ok := s.byKey[key]
	if !ok {
		f = Formula(len(s.nodes))
		s.byKey[key] = f
		s.nodes = append(s.nodes, n)
	}
	return f
}

// setKey returns a key that does not depend on the order of all.
func setKey(all []Formula) string {
	all = slices.Clone(all)
	slices.Sort(all)
	key := []byte{'&'}
	for _, f := range slices.Compact(all) {
		key = binary.AppendVarint(key, int64(f))
	}
	return string(key)
}

// And returns the conjunction of parts.
func (s *Solver) And(parts ...Formula) Formula {
	if slices.Contains(parts, False) {
		return False
	}
	parts = slices.DeleteFunc(slices.Clone(parts), func(f Formula) bool { return f == True })
	parts = slices.Compact(parts)
	if len(parts) == 1 {
		return parts[0]
	}
	return s.intern(setKey(parts), node{parts: parts})
}

// Or returns the disjunction of parts. Examples prefer the earlier parts.
func (s *Solver) Or(parts ...Formula) Formula {
	negated := make([]Formula, len(parts))
	for i, f := range parts {
		negated[i] = -f
	}
	return -s.And(negated...)
}
