package admin

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
)

// inOnePiece is up to how many bytes a message is decoded as a whole for the dump, which takes ten times as much memory. The listener of 10,000 services has
// 45 MB, and a waypoint's limit is 1 GiB.
const maxWholeDecodeBytes = 1 << 20

// isLong tells whether a message has more than one field, so that there is something to take apart.
func hasMultipleFields(raw []byte) bool {
	_, _, n := protowire.ConsumeField(raw)
	return n > 0 && n < len(raw)
}

// redactLarge is redactAny with only one field decoded at a time.
func redactLarge(a *anypb.Any, sensitive bool) *anypb.Any {
	var clean []byte
	from, at := 0, 0 // what comes from there on has not changed
	err := config.ForEachWireField(a.GetValue(), func(f config.WireField) {
		whole := f.Raw
		if one := redactAny(&anypb.Any{TypeUrl: a.GetTypeUrl(), Value: whole},
			sensitive).GetValue(); len(one) != len(whole) || &one[0] != &whole[0] {
			clean = append(append(clean, a.GetValue()[from:at]...), one...)
			from = at + len(whole)
		}
		at += len(whole)
	})
	if err != nil || from == 0 {
		return a
	}
	return &anypb.Any{TypeUrl: a.GetTypeUrl(), Value: append(clean, a.GetValue()[from:]...)}
}
