package authz

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// plainEditsToFind fills the table that editsToFind keeps in bit vectors.
func plainEditsToFind(pattern, text string) int {
	rows := make([][]int, len(pattern)+1)
	for i := range rows {
		rows[i] = make([]int, len(text)+1)
		rows[i][0] = i
		for j := 1; i > 0 && j <= len(text); j++ {
			rows[i][j] = 1 + min(rows[i-1][j], rows[i][j-1], rows[i-1][j-1])
			if pattern[i-1] == text[j-1] {
				rows[i][j] = rows[i-1][j-1]
			} else if i > 1 && j > 1 && pattern[i-1] == text[j-2] && pattern[i-2] == text[j-1] {
				rows[i][j] = min(rows[i][j], 1+rows[i-2][j-2])
			}
		}
	}
	return slices.Min(rows[len(pattern)])
}

func TestEditsToFind(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	word := func() string {
		b := make([]byte, rng.IntN(80))
		for i := range b {
			b[i] = "abc/"[rng.IntN(4)]
		}
		return string(b)
	}
	for range 2000 {
		pattern, text := word(), word()
		want := plainEditsToFind(pattern[max(len(pattern)-maxPatternBytes, 0):], text)
		if got := editsToFind(pattern, text); got != want {
			t.Fatalf("editsToFind(%q, %q) = %d, want %d", pattern, text, got, want)
		}
	}
}
