package policydiff

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// Rules have no names, and a policy's name can change. This file recognizes the two
// versions of such an item by the values that they share.

// maxSharers is the number of edited items above which a value identifies none of
// them. It keeps the cost linear.
const maxSharers = 32

// onlyIn returns the indexes of the items of own that others lack.
func onlyIn[T any, K comparable](own, others []T, key func(T) K) (indexes []int) {
	count := map[K]int{}
	for _, item := range others {
		count[key(item)]++
	}
	for i, item := range own {
		k := key(item)
		count[k]--
		if count[k] < 0 {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// A fieldValue is a value of a field, or of its negation.
type fieldValue struct{ field, value string }

// weigh returns the weight of each value. The values of a field share one weight, so
// that a long list of paths does not outweigh the client.
func weigh(fields []dnf.Constraint) map[fieldValue]int {
	const fieldWeight = 1 << 20
	weights := map[fieldValue]int{}
	for _, c := range fields {
		weights[fieldValue{field: c.Name}] = 1 // breaks ties
		for field, values := range map[string][]string{c.Name: c.Values, "not " + c.Name: c.NotValues} {
			for _, v := range values {
				weights[fieldValue{field, v}] = fieldWeight / len(values)
			}
		}
	}
	return weights
}

// forEachEdited calls f with the index of each item of own whose key others lack,
// and with that of its other version, or -1 if it has none. An item that was split
// has several versions, the most similar one first.
func forEachEdited[T any, K comparable](
	own, others []T, key func(T) K, fields func(T) []dnf.Constraint, f func(i, j int),
) {
	edited, versions := onlyIn(own, others, key), onlyIn(others, own, key)
	type sharer struct{ index, weight int }
	sharers := map[fieldValue][]sharer{}
	sizes, otherSizes := map[int]int{}, map[int]int{} // numbers of values
	for _, j := range versions {
		for v, weight := range weigh(fields(others[j])) {
			otherSizes[j]++
			sharers[v] = append(sharers[v], sharer{j, weight})
		}
	}
	type pair struct{ i, j int }
	var pairs []pair
	similarity, shared := map[pair]int{}, map[pair]int{}
	for _, i := range edited {
		for v, weight := range weigh(fields(own[i])) {
			sizes[i]++
			if len(sharers[v]) > maxSharers {
				continue
			}
			for _, s := range sharers[v] {
				p := pair{i, s.index}
				if similarity[p] == 0 {
					pairs = append(pairs, p)
				}
				shared[p]++
				similarity[p] += min(weight, s.weight)
			}
		}
	}
	slices.SortFunc(pairs, func(a, b pair) int { return cmp.Or(similarity[b]-similarity[a], a.i-b.i, a.j-b.j) })
	versionOf := map[int]int{}
	taken := map[int]bool{}
	gain := 0 // over pairing the items in their order
	for _, p := range pairs {
		if _, done := versionOf[p.i]; !done && !taken[p.j] {
			versionOf[p.i] = p.j
			taken[p.j] = true
			gain += similarity[p]
		}
	}
	for k := range min(len(edited), len(versions)) {
		gain -= similarity[pair{edited[k], versions[k]}]
	}
	if gain <= 0 {
		clear(versionOf)
		clear(taken)
	}
	rest := slices.DeleteFunc(versions, func(j int) bool { return taken[j] })
	for _, i := range edited {
		if _, done := versionOf[i]; !done && len(rest) > 0 {
			versionOf[i] = rest[0]
			taken[rest[0]] = true
			rest = rest[1:]
		}
	}
	// A remaining item whose values are all in another one is a part of that.
	parts := map[int][]int{}
	for _, p := range pairs {
		if _, done := versionOf[p.i]; !done && shared[p] == sizes[p.i] {
			versionOf[p.i] = p.j
		} else if !taken[p.j] && shared[p] == otherSizes[p.j] {
			parts[p.i] = append(parts[p.i], p.j)
			taken[p.j] = true
		}
	}
	for _, i := range edited {
		j, found := versionOf[i]
		if !found {
			j = -1
		}
		f(i, j)
		for _, part := range parts[i] {
			f(i, part)
		}
	}
}
