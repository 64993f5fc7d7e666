package authz

// DecideAsEnforced returns the result that [Chain.Decide] would return if the
// dry-run ALLOW and DENY policies were enforced. ALLOW policies are additive,
// so a dry-run ALLOW policy next to an enforced one can only allow more
// requests. Only the Decision and Stage of the result are set. DecideAsEnforced
// does not allocate.
func (c Chain) DecideAsEnforced(r *Request) Verdict {
	v := Verdict{Decision: Decision{Allowed: true}, Stage: -1}
	for i := range c {
		sets := [2]*PolicySet{c[i].Enforced}
		// The shadow rules of a CUSTOM stage are not a dry run.
		if c[i].Provider == "" {
			sets[1] = c[i].Shadow
		}
		var allow *Decision
		for _, set := range sets {
			if set == nil {
				continue
			}
			switch d := set.decide(r); {
			case d.Action == Log:
			case d.Action == Allow:
				if allow == nil || !allow.Allowed {
					allow = d
				}
			case !d.Allowed:
				return Verdict{Decision: *d, Stage: i}
			default:
				v.Decision, v.Stage = *d, i
			}
		}
		if allow != nil {
			if v.Decision, v.Stage = *allow, i; !allow.Allowed {
				break
			}
		}
	}
	return v
}
