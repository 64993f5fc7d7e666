package traffic

import (
	"hash/maphash"
	"iter"
	"path"
	"strings"
	"unicode"
)

// This file finds the path segments that hold names of resources, by their many values.

// These thresholds determine when a generated policy uses a wildcard for a path
// segment. A segment with more distinct values than the threshold is treated as
// a resource ID, as in /orders/{*}. The first segment has a higher threshold
// and must be followed by another segment, as in /{*}/orders. A path with only
// one segment never gets a wildcard, unless that segment is a number or a
// similar identifier.
const (
	maxSegmentValues          = 20
	wildcardThresholdWhenFull = 5
	firstSegmentFactor        = 5 // multiplies the threshold
)

// mergePaths merges logged paths that differ only in one segment, if that
// segment has more than threshold distinct values from one client with one method.
// For example, /users/ann, /users/bob and many more become /users/{*}. It returns
// the request counts for the merged paths.
func (pg *PolicyGenerator) mergePaths(all map[requestKey]int, threshold int) map[requestKey]int {
	for changed := true; changed; {
		changed = false
		values := pg.collectSegmentValues(all)
		out := make(map[requestKey]int, len(all))
		for k, n := range all {
			segments := strings.Split(k.path, "/")
			for i, at := range pg.variableSegments(k, segments) {
				if values[at].areResourceNames(limitFor(i, threshold)) {
					pg.merged.add(k)
					segments[i] = wildcardFor(segments[i])
					k.path = strings.Join(segments, "/")
					changed = true
					break
				}
			}
			out[k] += n
		}
		all = out
	}
	return all
}

// limitFor returns the threshold for the segment with index i.
func limitFor(i, threshold int) int {
	if i == 1 {
		return threshold * firstSegmentFactor
	}
	return threshold
}

// mergedPaths remembers the paths that a wildcard has replaced, with their destinations and
// clients. It keeps only hashes, because merging has to free memory.
type mergedPaths struct {
	seed   maphash.Seed
	hashes map[uint64]bool
}

func (m *mergedPaths) add(k requestKey) {
	if m.hashes == nil {
		m.seed = maphash.MakeSeed()
		m.hashes = map[uint64]bool{}
	}
	k.method = ""
	m.hashes[maphash.Comparable(m.seed, k)] = true
}

// has reports whether a wildcard has replaced path in a request of client, with any method.
func (m *mergedPaths) has(to policyTarget, client, path string) bool {
	k := requestKey{destination: to, client: client, path: path}
	return m.hashes != nil && m.hashes[maphash.Comparable(m.seed, k)]
}

// A segmentPlace identifies one segment in the requests that are otherwise equal.
type segmentPlace struct {
	destination    policyTarget
	client, method string
	around         string
}

// variableSegments yields the index and the place of each segment of k's path that a
// wildcard may replace, starting with the last.
func (pg *PolicyGenerator) variableSegments(k requestKey, segments []string) iter.Seq2[int, segmentPlace] {
	return func(yield func(int, segmentPlace) bool) {
		if k.method == "" || k.isGRPC() {
			return
		}
		for i := len(segments) - 1; i > 0; i-- {
			wildcard := wildcardFor(segments[i])
			isPage := isFileNameSegment(segments[i]) || (isSingleSegment(segments) && !isIDSegment(segments[i]))
			if segments[i] == wildcard || segments[i] == "" || isPage || pg.mustSpell(k, segments[i]) {
				continue
			}
			around := strings.Join(segments[:i], "/") + "/\x00" + wildcard + "/" + strings.Join(segments[i+1:], "/")
			if !yield(i, segmentPlace{k.destination, k.client, k.method, around}) {
				return
			}
		}
	}
}

// segmentValues describes the values that were logged in one [segmentPlace].
type segmentValues struct {
	isRepeated map[string]bool // has each value
	repeated   int
	// byForm counts the values of each result of [formOf]. commonestForm is the highest count.
	byForm        map[rune]int
	commonestForm int
}

func (pg *PolicyGenerator) collectSegmentValues(all map[requestKey]int) map[segmentPlace]*segmentValues {
	values := map[segmentPlace]*segmentValues{}
	for k, n := range all {
		segments := strings.Split(k.path, "/")
		for i, at := range pg.variableSegments(k, segments) {
			if values[at] == nil {
				values[at] = &segmentValues{isRepeated: map[string]bool{}, byForm: map[rune]int{}}
			}
			values[at].add(segments[i], formOf(segments, i), n)
		}
	}
	return values
}

// add records that a value occurred n times.
func (v *segmentValues) add(value string, form rune, n int) {
	wasRepeated, isKnown := v.isRepeated[value]
	v.isRepeated[value] = isKnown || n > 1
	if v.isRepeated[value] && !wasRepeated {
		v.repeated++
	}
	if !isKnown && form != noForm {
		v.byForm[form]++
		v.commonestForm = max(v.commonestForm, v.byForm[form])
	}
}

// areResourceNames reports whether v has more than limit values that name resources, and
// are not the guesses of a scanner. A scanner requests each page once, and its pages have
// all sorts of names.
func (v *segmentValues) areResourceNames(limit int) bool {
	count := len(v.isRepeated)
	areRepeated := 2*v.repeated >= count || v.repeated > limit
	haveOneForm := v.commonestForm > limit && 2*v.commonestForm >= count
	return count > limit && (areRepeated || haveOneForm)
}

// The forms of a segment that has no punctuation.
const (
	noForm     = 0
	anyForm    = 'a'
	numberForm = '0'
)

// formOf returns a character that is equal for similar values of segments[i], such as '-'
// for slugs and '(' for OData keys. It returns noForm for what a scanner could guess.
func formOf(segments []string, i int) rune {
	value, isFile := withoutFileExtension(segments[i])
	isLast := strings.Join(segments[i+1:], "") == ""
	isPunctuation := func(c rune) bool { return !unicode.IsLetter(c) && !unicode.IsDigit(c) }
	switch at := strings.IndexFunc(value, isPunctuation); {
	case i == 1:
		return noForm
	case !isLast: // Both neighbors are fixed, as in /users/ann/profile.
		return anyForm
	case at >= 0 && value[at] == '(':
		return '('
	case at >= 0:
		return rune(value[at])
	case !isFile && strings.ContainsFunc(value, unicode.IsDigit):
		return numberForm
	}
	return noForm
}

// withoutFileExtension returns the name in a segment such as logo.png, and whether it had
// an extension. A longer ending is more likely a part of the name, as in ann.miller.
func withoutFileExtension(segment string) (name string, isFile bool) {
	extension := path.Ext(segment)
	if extension == "" || len(extension) > len(".html") {
		return segment, false
	}
	return strings.TrimSuffix(segment, extension), true
}
