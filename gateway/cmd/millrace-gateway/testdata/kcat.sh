# kcat for clients_test.go, which describes the arguments and the environment.
options=(-b "$ADDR")
protocol=plaintext
if [ -n "$CA" ]; then
  protocol=ssl
  options+=(-X "ssl.ca.location=$CA")
fi
if [ -n "$MECHANISM" ]; then
  protocol=sasl_$protocol
  options+=(-X "sasl.mechanism=$MECHANISM" -X sasl.username=admin -X "sasl.password=$SECRET")
fi
options+=(-X "security.protocol=$protocol")

case $1 in
  produce) exec kcat "${options[@]}" -P -t "$TOPIC" -z "${2:-none}" ;;
  consume) exec kcat "${options[@]}" -X auto.offset.reset=earliest -c "$2" -G readers "$TOPIC" ;;
  transact) exec kcat "${options[@]}" -P -t "$TOPIC" -X transactional.id=t ;;
esac
