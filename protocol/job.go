package protocol

// In a client's HELLO, these features make a broker of 0.10.0 or earlier show some settings to a client without
// FeatureTaggedFields. Later brokers show all settings to every client.
const (
	FeatureRate            uint64 = 1 << 27
	FeatureJobControl      uint64 = 1 << 36 // in the reply, it means that the broker knows OpMessageCancel
	FeatureBackoffFreesKey uint64 = 1 << 57
	FeatureInheritance     uint64 = 1 << 59
)

// An ack carries a job's result in its reason, after ResultPrefix.
const (
	ResultPrefix = "result: "
	MaxResult    = 1000 // bytes
)

// ResultReason returns the reason of an ack with a result. An empty result is none.
//
// Errors: TooLarge beyond MaxResult.
func ResultReason(result string) (string, error) {
	switch {
	case result == "":
		return "", nil
	case len(result) > MaxResult:
		return "", &Error{Code: TooLarge, Detail: "bytes of a job's result", Actual: uint64(len(result)), Limit: MaxResult, Setting: "result",
			Hint: "store it elsewhere, and return a reference"}
	}
	return ResultPrefix + result, nil
}
