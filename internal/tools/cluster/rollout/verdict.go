package rollout

import "strings"

// A confidence says how much of a move a command has seen to work.
type confidence int

const (
	notVerified confidence = iota
	// nothingVerified means that no traffic was watched.
	nothingVerified
	partlyVerified
	verified
)

// A Verdict is what a command has seen of the traffic that it moved. The zero value
// means that it moved none.
type Verdict struct {
	confidence confidence
	// observed is the clause that follows the confidence. It may be empty.
	observed string
	// caveats are clauses about what was not seen.
	caveats []string
	// isSkipped is true if the user has turned the watch off.
	isSkipped bool
}

func (v *Verdict) isZero() bool { return v.observed == "" && len(v.caveats) == 0 && !v.isSkipped }

// limit adds a caveat, and lowers a confidence above the given one. A verdict that
// claims no success keeps its confidence.
func (v *Verdict) limit(to confidence, caveat string) {
	if v.confidence >= partlyVerified {
		v.confidence = min(v.confidence, to)
	}
	v.caveats = append(v.caveats, caveat)
}

// String returns v as one line, or "" for the zero value. Scripts rely on its first words.
func (v Verdict) String() string {
	if v.isZero() {
		return ""
	}

	text := map[confidence]string{
		notVerified:     "not verified",
		nothingVerified: "nothing was verified",
		partlyVerified:  "partly verified",
		verified:        "verified",
	}[v.confidence]
	if v.isSkipped {
		text += ", because --verify is 0"
	} else if v.observed != "" {
		text += ": " + v.observed
	}
	return strings.Join(append([]string{text}, v.caveats...), "; ")
}
