package admin

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
)

// largeMessageThresholdBytes is the serialized size above which the config dump
// decodes a message one field at a time, to save memory. A decoded message
// needs ten times its serialized size. For example, the listener for 10,000
// Services is 45 MB serialized, and a waypoint's memory limit is 1 GiB.
const largeMessageThresholdBytes = 1 << 20

// wireMessageHasMultipleFields reports whether the serialized message raw has
// more than one field, and so can be split.
func wireMessageHasMultipleFields(raw []byte) bool {
	_, _, n := protowire.ConsumeField(raw)
	return n > 0 && n < len(raw)
}

// redactLargeAny returns the given Any with its secrets replaced by
// placeholders. Unlike [redactAny], it decodes only one field at a time, to
// limit memory use. If sensitive is true, the whole message is treated as
// secret.
func redactLargeAny(a *anypb.Any, sensitive bool) *anypb.Any {
	var clean []byte
	from, at := 0, 0 // bytes from..at are unchanged and not yet copied
	err := config.ForEachWireField(a.GetValue(), func(f config.SerializedProtoField) {
		whole := f.BytesWithTag
		one := redactAny(&anypb.Any{TypeUrl: a.GetTypeUrl(), Value: whole}, sensitive).GetValue()
		if len(one) != len(whole) || &one[0] != &whole[0] {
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
