package trafficdiff

import "math"

// This file has the statistical test by which a switch tells a change from chance:
// the G-test, also known as the likelihood-ratio test.
// See https://en.wikipedia.org/wiki/G-test.
//
// The evidence for a change is the natural logarithm of the likelihood ratio, which
// is half of the test's statistic G. An evidence of 3 means that a change explains
// the counts e³, or about 20, times as well as chance does. Unlike Pearson's
// chi-squared test, the G-test needs no special case for a count of zero, and most
// healthy flows have no failure.

// These are the levels of evidence below the one that undoes a switch, which is
// [comparison.threshold]. The more harm a false alarm does, the higher the level.
const (
	// weakEvidence, a ratio of 7 to 1, only chooses between two measures of a share.
	weakEvidence = 2
	// someEvidence, a ratio of 20 to 1, is enough for a doubt but not for a rollback.
	someEvidence = 3
	// strongEvidence, a ratio of 55 to 1, dates failures that are clear already.
	strongEvidence = 4
)

// rateEvidence returns the evidence that the counts a and b are not in the proportion
// x to y. For example, x and y may be the lengths of the periods in which a and b were
// counted. This is the G-test of goodness of fit.
func rateEvidence(a, b, x, y float64) float64 {
	term := func(observed, weight float64) float64 {
		if observed <= 0 {
			return 0 // the limit of n·log(n)
		}
		expected := (a + b) * weight / (x + y)
		return observed * math.Log(observed/expected)
	}
	return term(a, x) + term(b, y)
}

// shareEvidence returns the evidence that a and b have different shares of unsuccessful
// requests, in either direction. This is the G-test of independence.
func shareEvidence(a, b count) float64 {
	return rateEvidence(a.bad, b.bad, a.total, b.total) + rateEvidence(a.good(), b.good(), a.total, b.total)
}
