// Package tie passes the rules that are as close to matching as the closest
// rule from package authz to package reasontext. They depend on the details of
// the ranking, so they are not part of the API of authz.
package tie

// Rules lists the rules that are tied with the closest rule. A struct that
// embeds it under an unexported alias gains no exported fields or methods.
type Rules struct {
	listed    any
	omitted   int
	unrelated bool
}

// Unrelated returns the Rules for a request that no rule is about, so that even
// the closest one is not worth naming.
func Unrelated() Rules { return Rules{unrelated: true} }

// IsUnrelated reports whether the Rules that v embeds come from [Unrelated].
func IsUnrelated(v interface{ rules() Rules }) bool { return v.rules().unrelated }

// New returns the Rules that consist of listed, and of omitted further rules.
func New[T any](listed []T, omitted int) Rules { return Rules{listed: listed, omitted: omitted} }

func (r Rules) rules() Rules { return r }

// Of returns the arguments of [New] for the Rules that v embeds.
func Of[T any](v interface{ rules() Rules }) (listed []T, omitted int) {
	r := v.rules()
	listed, _ = r.listed.([]T)
	return listed, r.omitted
}
