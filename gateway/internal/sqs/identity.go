package sqs

// identityAction is the one action of AWS STS that the gateway serves. Terraform's provider and its SQS module ask for
// the account before they touch a queue.
const identityAction = "GetCallerIdentity"

type identityResult struct {
	Account, Arn string
	UserID       string `json:"UserId" xml:"UserId"`
}

func getCallerIdentity(x *exchange, _ *none) (identityResult, error) {
	user := "anonymous"
	if x.key != nil {
		user = x.key.id
	}
	return identityResult{accountID, "arn:aws:iam::" + accountID + ":user/" + user, user}, nil
}
