package upstream;

/**
 * A part of a Java node, as far as an Ottla process shows it. Each public method answers the method
 * of Apache Kafka with the same name and parameters. A call of any other method fails the test as
 * unsupported.
 *
 * <p>A view that is returned becomes a {@link StandIn} of the declared type, and Optional and List
 * become Scala's types where needed. Views therefore name few internal classes, and work with
 * several releases.
 */
interface View {}
