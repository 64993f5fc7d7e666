package testutil

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

// Any packs m into an Any. It panics if m cannot be marshaled.
func Any(m proto.Message) *anypb.Any { return Must(anypb.New(m)) }
