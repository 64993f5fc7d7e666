package redact

import (
	"cmp"
	"fmt"
	"go/scanner"
	"go/token"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// This file searches for the requests that are most expensive to mask. It takes its words
// from the package's source, so a new recognizer needs no change here.

// requestMaskers lists the functions that get a part of a request, which a client chooses.
var requestMaskers = []struct {
	name string
	mask func(text string)
}{
	{"MaskValue", func(text string) { MaskValue(text) }},
	{"Path", func(text string) { Path("/" + text) }},
	{"MaskCredentials-path", func(text string) { MaskCredentials("/" + text) }},
	{"MaskCredentials-query", func(text string) { MaskCredentials("/?" + text) }},
	{"RemoveHeader", func(text string) {
		m := NewMessage("the order could not be read from the store")
		m.RemoveHeader(":path", "/"+text)
	}},
}

// A vocabulary holds what the recognizers look for.
type vocabulary struct {
	words       []string
	punctuation []byte
}

// readVocabulary collects the string and character literals of the package.
func readVocabulary(tb testing.TB) *vocabulary {
	v := &vocabulary{words: []string{"a", "A", "7", "é", "\xff"}}
	files, err := filepath.Glob("*.go")
	if err != nil {
		tb.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := os.ReadFile(name)
		if err != nil {
			tb.Fatal(err)
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(name, -1, len(source)), source, nil, 0)
		for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
			if kind == token.STRING || kind == token.CHAR {
				text, _ := strconv.Unquote(literal) // The compiler has accepted it.
				v.add(text)
			}
		}
	}

	slices.Sort(v.words)
	v.words = slices.Compact(v.words)
	slices.Sort(v.punctuation)
	v.punctuation = slices.Compact(v.punctuation)
	return v
}

func (v *vocabulary) add(literal string) {
	const maxWordBytes = 16 // Longer literals are import paths and regular expressions.
	if literal == "" || len(literal) > maxWordBytes {
		return
	}
	v.words = append(v.words, literal)
	for _, c := range []byte(literal) {
		if !isAlphanumeric(c) {
			v.punctuation = append(v.punctuation, c)
		}
	}
}

// spellings returns c and its escapes, each of which may be encoded again.
func spellings(c byte) []string {
	all := []string{string([]byte{c})}
	for depth := range maxFormDepth + 1 {
		percent := "%" + strings.Repeat("25", depth)
		all = append(all, fmt.Sprintf("%s%02x", percent, c), fmt.Sprintf("%s%02X", percent, c))
	}
	return slices.Compact(all)
}

// withEachSpelling repeats word, followed each time by another spelling of c.
func withEachSpelling(word string, c byte) string {
	return word + strings.Join(spellings(c), word)
}

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

func (v *vocabulary) randomPiece(random *rand.Rand) string {
	word, c := pick(random, v.words), pick(random, v.punctuation)
	mark := pick(random, spellings(c))
	return pick(random, []string{word, mark, string([]byte{c}), word + mark, withEachSpelling(word, c)})
}

// A recipe describes an input of any size: a start, a unit that is repeated, and an end. Each
// is a list of pieces.
type recipe [3][]string

func (r recipe) String() string {
	return fmt.Sprintf("%q + repeat(%q) + %q", strings.Join(r[0], ""), strings.Join(r[1], ""), strings.Join(r[2], ""))
}

// text returns an input of about size bytes.
func (r recipe) text(size int) string {
	start, end := strings.Join(r[0], ""), strings.Join(r[2], "")
	unit := cmp.Or(strings.Join(r[1], ""), "a")
	return start + strings.Repeat(unit, max(size-len(start)-len(end), 0)/len(unit)) + end
}

// mutated returns a copy of r in which one piece is added or removed.
func (r recipe) mutated(random *rand.Rand, v *vocabulary) recipe {
	part := random.IntN(len(r))
	pieces := slices.Clone(r[part])
	at := random.IntN(len(pieces) + 1)
	if at < len(pieces) && random.IntN(2) == 0 {
		r[part] = slices.Delete(pieces, at, at+1)
	} else {
		r[part] = slices.Insert(pieces, at, v.randomPiece(random))
	}
	return r
}

// firstRecipes returns each word with each punctuation mark, both repeated and before a long
// word. Chance alone would rarely find the pair that starts a recognizer.
func (v *vocabulary) firstRecipes() (all []recipe) {
	for _, word := range v.words {
		for _, c := range v.punctuation {
			piece := withEachSpelling(word, c)
			all = append(all, recipe{{"a-", piece}, {"a"}}, recipe{nil, {piece}})
		}
	}
	return all
}

// search returns the costliest recipe that it finds among first and a number of mutations.
func (v *vocabulary) search(first []recipe, mutations int, cost func(recipe) float64) recipe {
	type candidate struct {
		recipe recipe
		cost   float64
	}
	var best []candidate
	for _, r := range first {
		best = append(best, candidate{r, cost(r)})
	}
	byCost := func(a, b candidate) int { return cmp.Compare(b.cost, a.cost) }
	slices.SortStableFunc(best, byCost)

	// Each line of descent improves on its own, so that one recognizer does not hide the others.
	const lines = 16
	best = best[:min(len(best), lines)]
	random := rand.New(rand.NewPCG(5, 5))
	for i := range mutations {
		parent := &best[i%len(best)]
		child := parent.recipe.mutated(random, v)
		if c := cost(child); c > parent.cost {
			*parent = candidate{child, c}
		}
	}
	return slices.MinFunc(best, byCost).recipe
}

func TestGeneratorKnowsRecognizersWords(t *testing.T) {
	v := readVocabulary(t)
	for _, word := range []string{"bearer", "basic", JWTPrefix, "://", "token"} {
		if !slices.Contains(v.words, word) {
			t.Errorf("the vocabulary lacks %q", word)
		}
	}
}

// TestAllocationsGrowWithInput runs the search with a cost that needs no clock.
func TestAllocationsGrowWithInput(t *testing.T) {
	v := readVocabulary(t)
	random := rand.New(rand.NewPCG(6, 6))
	all := v.firstRecipes()
	for _, m := range requestMaskers {
		bytesPerByte := func(r recipe, size int) float64 {
			text := r.text(size)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			m.mask(text)
			runtime.ReadMemStats(&after)
			return float64(after.TotalAlloc-before.TotalAlloc) / float64(len(text))
		}
		var first []recipe
		for range 300 {
			first = append(first, pick(random, all))
		}
		worst := v.search(first, 500, func(r recipe) float64 { return bytesPerByte(r, 1000) })

		// A placeholder can be ten times as long as its text, and a growing buffer is copied.
		const limit = 100
		if got := bytesPerByte(worst, largestInput); got > limit {
			t.Errorf("%s allocates %.0f bytes for each byte of %v, want at most %d", m.name, got, worst, limit)
		}
	}
}

// largestInput is about the most that fits into the proxy's default limit for headers.
const largestInput = 58_000

// shortestTime returns the time of the fastest of several calls, which other processes have
// disturbed least.
func shortestTime(calls int, f func()) float64 {
	shortest := math.Inf(1)
	for range calls {
		start := time.Now()
		f()
		shortest = min(shortest, time.Since(start).Seconds())
	}
	return shortest
}

// BenchmarkCostliestInput searches for each function's most expensive input, and measures it.
// The unit "passes" is the time of hashing the input byte by byte, which depends little on the
// machine. The benchmark fails beyond maxPasses.
func BenchmarkCostliestInput(b *testing.B) {
	const maxPasses = 60
	v := readVocabulary(b)
	for _, m := range requestMaskers {
		b.Run(m.name, func(b *testing.B) {
			worst := v.search(v.firstRecipes(), 6000, func(r recipe) float64 {
				text := r.text(4000)
				return shortestTime(3, func() { m.mask(text) }) / float64(len(text))
			})
			text := worst.text(largestInput)
			for b.Loop() {
				m.mask(text)
			}

			hash, data := fnv.New64(), []byte(text)
			pass := shortestTime(50, func() { _, _ = hash.Write(data) })
			passes := shortestTime(200, func() { m.mask(text) }) / pass
			b.ReportMetric(passes, "passes")
			b.Log(worst)
			if passes > maxPasses {
				b.Errorf("the input costs %.0f passes, want at most %d", passes, maxPasses)
			}
		})
	}
}
