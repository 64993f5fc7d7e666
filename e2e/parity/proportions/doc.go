// Package proportions tests every setting that specifies a proportion:
// endpoint, locality and route weights, priorities, slow start, and the
// percentages of mirroring, fault injection and sampling.
//
// Each case states the expected fractions, and both gowaypoint and a real Envoy
// must produce them. The tolerance is six standard deviations of a binomial
// distribution, so a whole run fails by chance less than once in 100,000.
package proportions
