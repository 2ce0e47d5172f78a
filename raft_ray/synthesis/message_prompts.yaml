# The prompts of the writer of messages (`message_writer.py`). It reads the examples as its own earlier turns.
# Test questions have examples of their own, so that they differ in manner from the trained messages.

# Messages that one row of an FAQ answers.
faq:
  template: "Q: {question}\nA: {answer}\n\nWrite 6 different chat messages that this entry answers. Use everyday words. Mix keywords, casual questions and situations."
  examples:
    - question: What happens if my luggage is too heavy?
      answer: Each kilo above 23 costs 12 euros at the desk.
      reply: |-
        overweight bag fee
        my suitcase is 26kg, what will that cost me
        excess baggage
        Is there a weight limit?
        i packed too much
        how much do you charge per extra kilo
    - question: Can I print at the library?
      answer: Printing is on the second floor and costs 10 cents a page. Colour printing is not available.
      reply: |-
        printer
        need a paper copy of my essay
        do you do color prints?
        price per page
        Where do I go to get a pdf printed
        I want to make photocopies
    - question: How long does a flu shot protect me?
      answer: Protection lasts about six months, so get a new shot every autumn.
      reply: |-
        flu vaccine duration
        got the jab last year, am i still covered
        How often should I be vaccinated against influenza?
        when does it wear off
        booster timing
        Tell me about flu immunity

# Messages that one fact answers.
fact:
  template: "Q: {question}\nA: {answer}\n\nWrite 6 different chat messages that this entry answers. Use everyday words. Mix keywords, casual questions, situations and a reverse question."
  examples:
    - question: What is the chemical symbol of tungsten?
      answer: The chemical symbol of tungsten is W.
      reply: |-
        tungsten symbol
        doing my chemistry homework, how do i abbreviate tungsten
        Which letter stands for tungsten in the periodic table?
        Which element has the symbol W?
        is tungsten written as W
        Give the short sign for tungsten.
    - question: Who designed the Harlow Bridge?
      answer: The Harlow Bridge was designed by Ines Calder.
      reply: |-
        Harlow Bridge architect
        walked over the harlow bridge today, who came up with it
        Which engineer drew the plans for the Harlow Bridge?
        What did Ines Calder design?
        was the harlow bridge by ines calder
        Name the person behind the Harlow Bridge.
    - question: What is the population of Velmora?
      answer: The population of Velmora is 48,200.
      reply: |-
        velmora inhabitants
        moving to Velmora soon, how many people live there
        How big is Velmora by number of residents?
        Which town has 48,200 people?
        does velmora have 48,200 residents
        Tell me the head count of Velmora.

# A question about one part of a passage. Asked for several, a small model leaves most parts out, and strays to other
# sentences. The part comes last, so that the requests about a sentence share all other tokens.
passage:
  template: "Text: {text}\n\nSentence: {sentence}\nWrite one self-contained question about this sentence. Its answer is: \"{part}\""
  examples:
    - text: "Alder Library\n\nThe library opened on Mill Lane in 1962. Rita Kowalski runs its Map Room."
      sentence: Rita Kowalski runs its Map Room.
      part: Rita Kowalski
      reply: Who runs the Map Room of the Alder Library?
    - text: "The Lost Key\n\nA shepherd came home late. He slept in the barn, because he had dropped his key."
      sentence: He slept in the barn, because he had dropped his key.
      part: because he had dropped his key
      reply: Why did the shepherd sleep in the barn?
    - text: "Tin\n\nTin is a soft metal. It melts at 232 degrees, and is used to coat steel cans."
      sentence: It melts at 232 degrees, and is used to coat steel cans.
      part: to coat steel cans
      reply: What is tin used for?

# Messages in an FAQ's domain, which its rows may or may not answer.
free:
  template: "A help page answers questions such as:\n{question}\n\nWrite 6 chat messages from its visitors, each about another topic. Mix keywords, casual questions and situations."
  examples:
    - question: "How do I renew a library book?\nWhat is the fine for overdue books?\nCan I print at the library?"
      reply: |-
        do u have parking
        wifi password
        Can I book a room for my chess club?
        i want to donate old books
        opening hours
        my card got stolen what now
    - question: "How much is a day pass for a city bike?\nWhere can I return the bike?\nDo I need the app?"
      reply: |-
        helmets included?
        can my 12 year old ride one
        the brake on my bike is broken
        invoice
        Do you have tandems or cargo bikes?
        I want to talk to someone

# Test questions for one row.
test:
  template: "Someone wants to know: {question}\n\nWrite 3 ways in which they might type that, in their own words."
  examples:
    - question: Can I bring my dog to the hotel?
      reply: |-
        are pets allowed in the rooms
        travelling with a labrador, is that ok?
        dog policy
    - question: What is the boiling point of ethanol?
      reply: |-
        at what temperature does ethanol boil
        how hot must ethanol get before it turns to vapour?
        ethanol boil temp
    - question: How do I change the filter of the Aero 2?
      reply: |-
        aero 2 filter is dirty, how do i swap it
        steps for putting a new filter in my Aero 2?
        replace aero 2 filter

# After English examples, a small model answers in English. Other languages therefore have examples of their own.
foreign:
  faq: &foreign_faq
    template: "Q: {question}\nA: {answer}\n\nWrite 4 different chat messages in {language} that this entry answers."
    examples:
      - language: French
        question: Combien coûte un billet pour le musée ?
        answer: Un billet coûte 12 euros.
        reply: "prix entrée musée\nje viens demain, je dois payer combien\nL'entrée est-elle gratuite ?\ntarif"
      - language: Spanish
        question: ¿Cuándo sale el último tren?
        answer: El último tren sale a las 23:40.
        reply: "horario último tren\nsalgo tarde del trabajo, hasta qué hora hay trenes\n¿Hay trenes a medianoche?\ntren nocturno"
      - language: German
        question: Kann ich mit Karte zahlen?
        answer: Wir nehmen Visa und Mastercard.
        reply: "kartenzahlung\nhabe kein bargeld dabei, geht das trotzdem\nNehmt ihr Kreditkarten?\nwie kann ich bezahlen"
  fact: *foreign_faq
  passage:
    template: "Text: {text}\n\nSentence: {sentence}\nWrite one self-contained question in {language} about this sentence. Its answer is: \"{part}\""
    examples:
      - language: French
        text: "Musée du Port\n\nLe musée a ouvert en 1962. Rita Kowalski le dirige."
        sentence: Rita Kowalski le dirige.
        part: Rita Kowalski
        reply: Qui dirige le Musée du Port ?
      - language: Spanish
        text: "El tren nocturno\n\nEl tren va a Burgos. Sale a las 23:40."
        sentence: Sale a las 23:40.
        part: "23:40"
        reply: ¿A qué hora sale el tren nocturno?
      - language: German
        text: "Zinn\n\nZinn ist ein weiches Metall. Es dient zum Beschichten von Dosen."
        sentence: Es dient zum Beschichten von Dosen.
        part: zum Beschichten von Dosen
        reply: Wozu dient Zinn?
  free:
    template: "A help page answers questions such as:\n{question}\n\nWrite 4 chat messages in {language} from its visitors, each about another topic."
    examples:
      - language: French
        question: "Combien coûte un billet pour le musée ?\nQuand le musée est-il ouvert ?"
        reply: "vestiaire\nj'ai oublié mon parapluie chez vous\nPeut-on prendre des photos ?\nvous avez un café"
      - language: Spanish
        question: "¿Cuándo sale el último tren?\n¿Dónde compro un billete?"
        reply: "puedo llevar mi bici\nobjetos perdidos\n¿Hay descuento para niños?\nmi tren llegó tarde"
  test:
    template: "Someone wants to know: {question}\n\nWrite 2 ways in which they might type that in {language}, in their own words."
    examples:
      - language: Italian
        question: Posso portare il cane in albergo?
        reply: "accettate animali\nviaggio con il mio labrador, va bene?"
      - language: German
        question: Wer leitet das Labor?
        reply: "wer ist im labor der chef\nAnsprechpartner für das Labor?"
