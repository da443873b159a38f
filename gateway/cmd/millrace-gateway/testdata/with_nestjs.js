// NestJS request-reply for nestjs_test.go: one service and two instances of its caller. NestJS's own assignor gives each
// instance a partition of every reply topic, and the instance names that partition in its requests.
import "reflect-metadata";
import { Controller, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { ClientKafka, MessagePattern, Transport } from "@nestjs/microservices";
import { firstValueFrom } from "rxjs";

const client = { brokers: [process.env.ADDR], logLevel: 0 };
const patterns = ["double", "square"];

class Calculator {
  double({ n }) {
    return { result: 2 * n };
  }
  square({ n }) {
    return { result: n * n };
  }
}
class Service {}
for (const name of patterns) {
  MessagePattern(name)(Calculator.prototype, name, Object.getOwnPropertyDescriptor(Calculator.prototype, name));
}
Controller()(Calculator);
Module({ controllers: [Calculator] })(Service);

// With fromBeginning, a message cannot arrive before its reader has looked up the end of the partition.
const options = { client, subscribe: { fromBeginning: true } };
await (await NestFactory.createMicroservice(Service, { transport: Transport.KAFKA, options, logger: false })).listen();

const instances = [new ClientKafka(options), new ClientKafka(options)];
for (const instance of instances) {
  patterns.forEach((name) => instance.subscribeToResponseOf(name));
  await instance.connect();
}
for (const [i, instance] of instances.entries()) {
  for (const name of patterns) {
    console.log((await firstValueFrom(instance.send(name, { n: 3 + i }))).result);
  }
}
process.exit(0);
