package parse

// MomentForms shows the ways to write a point in time, for help and error messages.
const MomentForms = "+10m (from now), 2026-11-30T10:00Z or '2026-11-30 10:00' (UTC without a zone), @1796000000 (Unix time)"

// FormatLetters lists the letters of a message format, for help and error messages.
const FormatLetters = `%t topic, %p partition, %o offset, %k key, %s or %v value, %K and %S their lengths in bytes (-1 = none), ` +
	`%a attempt (--queue), %h headers as name=value,…, %d time of the append, %% a percent sign; \n \t \r \0 \\ and \xHH. ` +
	`%k, %s, %v and %h take {hex}, {base64} or {json}; %d takes {rfc3339} (the default), {unix} or {ns}`
