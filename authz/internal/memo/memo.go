// Package memo lets package guard keep what it has learned about a policy set
// with that set, without adding to the API of package authz.
package memo

import (
	"sync"
	"sync/atomic"
)

// A Slot holds a table that is allocated on first use. A struct that embeds it
// under an unexported alias gains no exported fields or methods.
type Slot struct{ table atomic.Pointer[sync.Map] }

func (s *Slot) slot() *Slot { return s }

// Of returns the table of the Slot that v embeds. It is safe for concurrent use.
func Of(v interface{ slot() *Slot }) *sync.Map {
	s := v.slot()
	if s.table.Load() == nil {
		s.table.CompareAndSwap(nil, new(sync.Map))
	}
	return s.table.Load()
}
