package istio

// Trap is the former name of [Pitfall].
//
// Deprecated: Use [Pitfall].
type Trap = Pitfall

// TakenAs is the former name of [EffectiveVersion].
//
// Deprecated: Use [EffectiveVersion].
func TakenAs(s string) (known string, ok bool) { return EffectiveVersion(s) }
